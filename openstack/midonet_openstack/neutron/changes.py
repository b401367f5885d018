"""Tells the agents of each change once it is committed. What fails here the worker repairs."""
from typing import Any, Callable

import sqlalchemy
from neutron_lib.callbacks import events, registry, resources
from neutron_lib.db import api as db_api
from oslo_log import log

from midonet_openstack.client import AgentError
from midonet_openstack.neutron import objects

LOG = log.getLogger(__name__)
# A user's request waits no longer for an agent.
TIMEOUT_S = 2


def _own_id(payload: Any) -> Any:
    return payload.resource_id


def _group_id(payload: Any) -> Any:
    return payload.metadata.get('security_group_id') or payload.latest_state['security_group_id']


# What ML2 tells no driver of: the collection that changes, and where the id stands.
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
    """From now on tells of all that is in EVENTS."""
    for resource in EVENTS:
        for event in (events.AFTER_CREATE, events.AFTER_UPDATE, events.AFTER_DELETE):
            registry.subscribe(_hear, resource, event)


def _hear(resource: str, event: str, trigger: Any, payload: Any) -> None:
    name, find_id = EVENTS[resource]
    tell(payload.context, name, find_id(payload))
    if resource == 'port_forwarding':
        # Its revision has risen, too.
        tell(payload.context, 'ports', payload.latest_state.internal_port_id)


def tell(context: Any, name: str, object_id: str) -> None:
    """Sends an object, or that it is gone. Never raises."""
    def send(_session: Any = None) -> None:
        try:
            objects.send([{'resource': name, 'id': object_id}], timeout_s=TIMEOUT_S)
        except AgentError as error:
            LOG.warning('MidoNet will be told of %s %s later: %s', name, object_id, error)
        except Exception:
            LOG.exception('MidoNet will be told of %s %s later', name, object_id)

    # Some events come within the transaction of another change, which may yet be rolled back.
    if db_api.is_session_active(context.session):
        sqlalchemy.event.listen(context.session, 'after_commit', send, once=True)
    else:
        send()
