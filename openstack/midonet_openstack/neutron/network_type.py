"""The network type `midonet`: an overlay that needs neither a VLAN nor a VNI."""
from typing import Any, Optional

from neutron_lib import constants, exceptions
from neutron_lib.plugins.ml2 import api
from oslo_config import cfg

from midonet_openstack.client import Json


class MidonetTypeDriver(api.ML2TypeDriver):
    """The type has no segments to allocate, so most methods are empty."""

    def get_type(self) -> str:
        return 'midonet'

    def is_partial_segment(self, segment: Json) -> bool:
        return False

    def validate_provider_segment(self, segment: Json) -> None:
        for key in (api.PHYSICAL_NETWORK, api.SEGMENTATION_ID):
            if segment.get(key):
                raise exceptions.InvalidInput(
                    error_message=f'a network of type midonet has no {key}; use flat or vlan')

    def reserve_provider_segment(self, context: Any, segment: Json, filters: Any = None) -> Json:
        return segment

    def allocate_project_segment(self, context: Any, filters: Any = None) -> Json:
        return {api.NETWORK_TYPE: self.get_type()}

    allocate_tenant_segment = allocate_project_segment

    def get_mtu(self, physical_network: Optional[str] = None) -> int:
        underlay = min(mtu for mtu in (cfg.CONF.global_physnet_mtu, cfg.CONF.ml2.path_mtu) if mtu)
        header = constants.IP_HEADER_LENGTH[cfg.CONF.ml2.overlay_ip_version]
        return int(underlay - header - constants.VXLAN_ENCAP_OVERHEAD)

    def _do_nothing(self, *args: Any) -> None:
        pass

    initialize = release_segment = _do_nothing
    initialize_network_segment_range_support = _do_nothing
    update_network_segment_range_allocations = _do_nothing
