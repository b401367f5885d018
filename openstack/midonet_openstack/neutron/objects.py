"""Reads Neutron's objects in their API form, and sends them to the agents."""
import itertools
from concurrent import futures
from typing import Any, Iterator, NamedTuple, Optional

from neutron.db import models_v2
from neutron.db.models import address_group, l3, securitygroup
from neutron.db.qos import models as qos
from neutron.services.trunk import models as trunk
from neutron_lib import context
from neutron_lib.db import api as db_api
from neutron_lib.db.standard_attr import StandardAttribute
from neutron_lib.plugins import constants as plugins
from neutron_lib.plugins import directory
from oslo_log import log

from midonet_openstack.client import Client, Json
from midonet_openstack.neutron import ports

LOG = log.getLogger(__name__)
CLIENT = Client()
BATCH = 500
# The agent receives one batch while its store writes another, and a third is being read.
IN_FLIGHT = 2


class Resource(NamedTuple):
    """The plugin, list method and table of a collection."""

    plugin: str
    method: str
    model: Any


RESOURCES = {
    'qos_policies': Resource(plugins.QOS, 'get_policies', qos.QosPolicy),
    'address_groups': Resource(plugins.CORE, 'get_address_groups', address_group.AddressGroup),
    'security_groups': Resource(plugins.CORE, 'get_security_groups', securitygroup.SecurityGroup),
    'networks': Resource(plugins.CORE, 'get_networks', models_v2.Network),
    'subnets': Resource(plugins.CORE, 'get_subnets', models_v2.Subnet),
    'routers': Resource(plugins.L3, 'get_routers', l3.Router),
    'ports': Resource(plugins.CORE, 'get_ports', models_v2.Port),
    'trunks': Resource('trunk', 'get_trunks', trunk.Trunk),
    'floatingips': Resource(plugins.L3, 'get_floatingips', l3.FloatingIP),
}


def read_revisions() -> dict[str, dict[str, int]]:
    """Returns the revision of every object, by collection and id."""
    admin = context.get_admin_context()
    with db_api.CONTEXT_READER.using(admin):
        return {
            name: dict(admin.session.query(model.id, StandardAttribute.revision_number)
                       .filter(model.standard_attr_id == StandardAttribute.id).all())
            for name, (plugin, _, model) in RESOURCES.items() if directory.get_plugin(plugin)}


def read_scopes() -> set[tuple[str, Optional[str]]]:
    """Returns each network that has a subnet from a pool, with the pool's address scope."""
    admin = context.get_admin_context()
    subnet, pool = models_v2.Subnet, models_v2.SubnetPool
    with db_api.CONTEXT_READER.using(admin):
        query = admin.session.query(subnet.network_id, pool.address_scope_id)
        return {(row[0], row[1]) for row in query.filter(subnet.subnetpool_id == pool.id)}


def read(name: str, ids: list[str]) -> dict[str, Json]:
    """Returns the objects that exist, by id."""
    plugin, method, _ = RESOURCES[name]
    admin = context.get_admin_context()
    if name == 'ports':
        return {one['id']: one for one in ports.read_ports(admin, ids)}
    found = getattr(directory.get_plugin(plugin), method)(admin, filters={'id': ids})
    for one in found:
        # The port forwardings embedded in a floating IP lack the port ranges.
        if one.get('port_forwardings'):
            forwarding = directory.get_plugin(plugins.PORTFORWARDING)
            one['port_forwardings'] = forwarding.get_floatingip_port_forwardings(admin, one['id'])
    return {one['id']: one for one in found}


def send(wanted: list[Json], repair: bool = False, timeout_s: float = 20) -> None:
    """Sends the current state of the objects named by `resource` and `id`. Raises AgentError."""
    def post(changes: list[Json]) -> None:
        answer = CLIENT.call('/neutron/changes', {'changes': changes, 'repair': repair}, timeout_s)
        for refused, why in answer['refused'].items():
            LOG.error('MidoNet rejected %s %s: %s', changes[0]['resource'], refused, why)

    if len(wanted) == 1:
        post(next(_read_batches(wanted[0]['resource'], iter(wanted))))
        return
    # Collections are sent in order, because each depends on the previous ones.
    for name, group in itertools.groupby(wanted, key=lambda one: str(one['resource'])):
        with futures.ThreadPoolExecutor(max_workers=IN_FLIGHT) as senders:
            sent: list[futures.Future[None]] = []
            for batch in _read_batches(name, group):
                if len(sent) == IN_FLIGHT:
                    sent.pop(0).result()
                sent.append(senders.submit(post, batch))
            for rest in sent:
                rest.result()


def _read_batches(name: str, wanted: Iterator[Json]) -> Iterator[list[Json]]:
    while batch := list(itertools.islice(wanted, BATCH)):
        found = read(name, [one['id'] for one in batch])
        yield [{**one, 'object': found.get(one['id'])} for one in batch]
