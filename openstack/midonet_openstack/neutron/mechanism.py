"""The ML2 mechanism driver, and the drivers for the QoS and trunk plugins."""
from typing import Any

from neutron.services.trunk.drivers import base as trunk_base
from neutron_lib import constants
from neutron_lib.api.definitions import portbindings
from neutron_lib.db import constants as db_constants
from neutron_lib.plugins import directory
from neutron_lib.plugins.ml2 import api
from neutron_lib.services.qos import base as qos_base
from neutron_lib.services.qos import constants as qos
from neutron_lib.services.trunk import constants as trunk

from midonet_openstack.neutron import changes, limits, worker

# The name of the driver, and of the VIF type for which Nova calls mm-ctl.
NAME = 'midonet'
NETWORK_TYPES = (NAME, constants.TYPE_FLAT, constants.TYPE_VLAN, constants.TYPE_LOCAL)
QOS_RULES = {
    qos.RULE_TYPE_BANDWIDTH_LIMIT: {
        qos.MAX_KBPS: {'type:range': [0, db_constants.DB_INTEGER_MAX_VALUE]},
        qos.MAX_BURST: {'type:range': [0, db_constants.DB_INTEGER_MAX_VALUE]},
        qos.DIRECTION: {'type:values': [constants.EGRESS_DIRECTION]}},
    qos.RULE_TYPE_DSCP_MARKING: {qos.DSCP_MARK: {'type:values': constants.VALID_DSCP_MARKS}},
}


class MidonetMechanismDriver(api.MechanismDriver):
    """Sends networks, subnets and ports to the agents, and binds ports on their hosts."""

    connectivity = portbindings.CONNECTIVITY_L2

    def initialize(self) -> None:
        # Both register themselves with their plugins.
        self._qos = QosDriver(NAME, [NAME], [portbindings.VNIC_NORMAL], QOS_RULES)
        self._trunk = TrunkDriver(
            NAME, [NAME], [trunk.SEGMENTATION_TYPE_VLAN], can_trunk_bound_port=True)
        changes.subscribe()
        limits.subscribe()
        worker.subscribe()

    def supported_extensions(self, extensions: set[str]) -> set[str]:
        return limits.without_ignored(extensions)

    def get_workers(self) -> list[worker.MidonetWorker]:
        return [worker.MidonetWorker()]

    def bind_port(self, context: Any) -> None:
        """Binds a port even if the agent is down. The port stays DOWN until it forwards."""
        if context.current[portbindings.VNIC_TYPE] != portbindings.VNIC_NORMAL:
            return
        agents = directory.get_plugin().get_agents(
            context._plugin_context.elevated(),
            filters={'agent_type': [worker.AGENT_TYPE], 'admin_state_up': [True]})
        if _short(context.host) not in {_short(agent['host']) for agent in agents}:
            return
        for segment in context.segments_to_bind:
            if segment[api.NETWORK_TYPE] in NETWORK_TYPES:
                details = {portbindings.CAP_PORT_FILTER: True,
                           portbindings.VIF_DETAILS_CONNECTIVITY: self.connectivity}
                context.set_binding(segment[api.ID], NAME, details)
                return

    def create_network_precommit(self, context: Any) -> None:
        limits.check_segments(context.network_segments)

    def _check_port(self, context: Any) -> None:
        limits.check_port(context.current, context.original or {})

    create_port_precommit = update_port_precommit = _check_port

    def _notify_network(self, context: Any) -> None:
        changes.notify(context._plugin_context, 'networks', context.current['id'])

    def _notify_subnet(self, context: Any) -> None:
        changes.notify(context._plugin_context, 'subnets', context.current['id'])
        # The revision of that object has increased too.
        changes.notify(context._plugin_context, 'networks', context.current['network_id'])

    def _notify_port(self, context: Any) -> None:
        changes.notify(context._plugin_context, 'ports', context.current['id'])

    create_network_postcommit = update_network_postcommit = _notify_network
    delete_network_postcommit = _notify_network
    create_subnet_postcommit = update_subnet_postcommit = delete_subnet_postcommit = _notify_subnet
    create_port_postcommit = update_port_postcommit = delete_port_postcommit = _notify_port


class QosDriver(qos_base.DriverBase):
    """Makes Neutron reject rules that are not in QOS_RULES for MidoNet ports."""

    def _notify(self, context: Any, policy: Any) -> None:
        changes.notify(context, 'qos_policies', policy.id)

    create_policy = update_policy = delete_policy = _notify


class TrunkDriver(trunk_base.DriverBase):
    """Declares that MidoNet ports can be trunks."""

    is_loaded = True


def _short(host: str) -> str:
    """Removes the domain, which Nova's host name may have while the kernel's does not."""
    return host.lower().partition('.')[0]
