"""The L3 plugin: distributed routers and floating IPs, without L3 agents."""
from typing import Any

from neutron.db import dns_db, extraroute_db, l3_gwmode_db
from neutron.db.models import l3 as models
from neutron.quota import resource_registry
from neutron.services.portforwarding import pf_plugin
from neutron_lib import constants
from neutron_lib.plugins import constants as plugins
from neutron_lib.services import base

from midonet_openstack.client import Json
from midonet_openstack.neutron import limits


class MidonetL3Plugin(base.ServicePluginBase, extraroute_db.ExtraRoute_dbonly_mixin,
                      l3_gwmode_db.L3_NAT_db_mixin, dns_db.DNSDbMixin):
    """The L3 service plugin. The mechanism driver handles its events."""

    supported_extension_aliases = ['router', 'ext-gw-mode', 'extraroute', 'extraroute-atomic']
    __native_pagination_support = __native_sorting_support = __filter_validation_support = True

    @resource_registry.tracked_resources(router=models.Router, floatingip=models.FloatingIP)
    def __init__(self) -> None:
        super().__init__()

    @classmethod
    def get_plugin_type(cls) -> str:
        return str(plugins.L3)

    def get_plugin_description(self) -> str:
        return "MidoNet's distributed routers"

    def create_floatingip(self, context: Any, floatingip: Json) -> Any:
        """A floating IP is ACTIVE once it is associated with a router."""
        return super().create_floatingip(context, floatingip, constants.FLOATINGIP_STATUS_DOWN)


class MidonetPortForwardingPlugin(pf_plugin.PortForwardingPlugin):
    """Port forwarding. Neutron's plugin would load Neutron's L3 plugin instead of MidoNet's."""

    required_service_plugins: list[str] = []
    _rpc_notifications_required = False
    __native_pagination_support = __native_sorting_support = __filter_validation_support = True

    def create_floatingip_port_forwarding(self, context: Any, floatingip_id: str,
                                          port_forwarding: Json) -> Any:
        limits.check_forwarding(port_forwarding['port_forwarding'])
        return super().create_floatingip_port_forwarding(context, floatingip_id, port_forwarding)

    def update_floatingip_port_forwarding(self, context: Any, id: str, floatingip_id: str,
                                          port_forwarding: Json) -> Any:
        limits.check_forwarding(port_forwarding['port_forwarding'])
        return super().update_floatingip_port_forwarding(
            context, id, floatingip_id, port_forwarding)
