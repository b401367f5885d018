"""Change notifications to the agents, sent after each commit. The worker repairs failures."""
from typing import Any, Callable

import sqlalchemy
from neutron_lib.callbacks import events, registry, resources
from neutron_lib.db import api as db_api
from oslo_log import log

from midonet_openstack.client import AgentError
from midonet_openstack.neutron import objects

LOG = log.getLogger(__name__)
# The longest time that a user's request waits for an agent.
TIMEOUT_S = 2


def _own_id(payload: Any) -> Any:
    return payload.resource_id


def _group_id(payload: Any) -> Any:
    return payload.metadata.get('security_group_id') or payload.latest_state['security_group_id']


# Events that ML2 does not pass to drivers: the affected collection, and the location of the id.
EVENTS: dict[str, tuple[str, Callable[[Any], Any]]] = {
    resources.SECURITY_GROUP: ('security_groups', _own_id),
    resources.SECURITY_GROUP_RULE: ('security_groups', _group_id),
    resources.ADDRESS_GROUP: ('address_groups', _own_id),
    resources.ROUTER: ('routers', _own_id),
    resources.ROUTER_INTERFACE: ('routers', _own_id),
    resources.FLOATING_IP: ('floatingips', _own_id),
    'port_forwarding': ('floatingips', lambda payload: payload.latest_state.floatingip_id),
    resources.TRUNK: ('trunks', _own_id),
    resources.SUBPORTS: ('trunks', _own_id),
}


def subscribe() -> None:
    """Subscribes to all EVENTS."""
    for resource in EVENTS:
        for event in (events.AFTER_CREATE, events.AFTER_UPDATE, events.AFTER_DELETE):
            registry.subscribe(_on_change, resource, event)


def _on_change(resource: str, event: str, trigger: Any, payload: Any) -> None:
    name, find_id = EVENTS[resource]
    notify(payload.context, name, find_id(payload))
    if resource == 'port_forwarding':
        # The revision of that object has increased too.
        notify(payload.context, 'ports', payload.latest_state.internal_port_id)


def notify(context: Any, name: str, object_id: str) -> None:
    """Sends an object or its deletion. Never raises."""
    def send(_session: Any = None) -> None:
        try:
            objects.send([{'resource': name, 'id': object_id}], timeout_s=TIMEOUT_S)
        except AgentError as error:
            LOG.warning('Cannot send %s %s to MidoNet; will retry: %s', name, object_id, error)
        except Exception:
            LOG.exception('Cannot send %s %s to MidoNet; will retry', name, object_id)

    # Some events occur inside the transaction of another change, which may still be rolled back.
    if db_api.is_session_active(context.session):
        sqlalchemy.event.listen(context.session, 'after_commit', send, once=True)
    else:
        send()
