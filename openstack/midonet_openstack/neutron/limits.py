"""Rejection of the requests that Neutron would accept and MidoNet cannot apply (support.json)."""
from typing import Any

from neutron_lib import constants, exceptions
from neutron_lib.callbacks import events, registry, resources
from oslo_config import cfg

from midonet_openstack.client import Json

# ML2 announces these extensions even without the extension drivers that store their attributes.
EXTENSION_DRIVERS = {
    'port-device-profile': 'port_device_profile',
    'port-numa-affinity-policy': 'port_numa_affinity_policy',
    # Neutron does not start if this extension lacks the previous one.
    'port-numa-affinity-policy-socket': 'port_numa_affinity_policy',
}
# The protocols for which Neutron accepts ports, although no datapath reads them.
WITHOUT_PORTS = ('dccp', '33', 'udplite', '136')
FORWARDED = ('tcp', '6', 'udp', '17')
OCTAVIA_OWNER = 'Octavia'


def subscribe() -> None:
    """Subscribes to the requests that ML2 does not pass to its drivers."""
    registry.subscribe(_check_rule, resources.SECURITY_GROUP_RULE, events.BEFORE_CREATE)


def without_ignored(aliases: set[str]) -> set[str]:
    """Returns the extensions whose attributes have an effect."""
    loaded = cfg.CONF.ml2.extension_drivers
    return aliases - {alias for alias, driver in EXTENSION_DRIVERS.items() if driver not in loaded}


def check_segments(segments: list[Json]) -> None:
    """Raises InvalidInput."""
    _require(len(segments) <= 1, 'a MidoNet network has one segment; create a network for each')


def check_port(port: Json, original: Json) -> None:
    """Raises InvalidInput. A port that has such a policy from an earlier version stays usable."""
    fields = ('device_owner', 'qos_policy_id')
    owner, policy = (port.get(field) for field in fields)
    is_service = str(owner).startswith((constants.DEVICE_OWNER_NETWORK_PREFIX, OCTAVIA_OWNER))
    is_unchanged = all(port.get(field) == original.get(field) for field in fields)
    _require(is_unchanged or not (policy and is_service),
             f"MidoNet applies no QoS policy to a port of {owner}; set it on the VMs' ports")


def check_forwarding(forwarding: Json) -> None:
    """Raises InvalidInput."""
    protocol = str(forwarding.get('protocol', 'tcp')).lower()
    _require(protocol in FORWARDED,
             f'MidoNet cannot forward ports of {protocol}; use TCP, UDP or a whole floating IP')


def _check_rule(resource: str, event: str, trigger: Any, payload: Any) -> None:
    rule = payload.latest_state
    protocol = str(rule.get('protocol')).lower()
    _require(protocol not in WITHOUT_PORTS or rule.get('port_range_min') is None,
             f'MidoNet cannot match the ports of protocol {protocol}; omit the ports')


def _require(holds: bool, otherwise: str) -> None:
    if not holds:
        raise exceptions.InvalidInput(error_message=otherwise)
