"""The provider driver in Octavia's API. It only rejects unsupported options.

An accepted change is pending in Octavia's database, where the worker finds it. Therefore no request
fails or is lost while an agent is down.
"""
import ipaddress
from typing import Any

from octavia_lib.api.drivers import exceptions, provider_base

from midonet_openstack.client import Json


class MidonetProviderDriver(provider_base.ProviderDriver):
    """TCP and UDP over IPv4. Fields that a request leaves out are false."""

    def create_vip_port(self, loadbalancer_id: str, project_id: str, vip_dictionary: Json,
                        *additional_vips: Any) -> Any:
        """Validates the VIP, whose options only this call receives. Octavia creates the port."""
        _require_plain_vip(vip_dictionary)
        raise exceptions.NotImplementedError()

    def loadbalancer_create(self, loadbalancer: Any) -> None:
        _require_unicast(loadbalancer.vip_address)
        _require(not loadbalancer.additional_vips, 'a load balancer has one address')
        _require_plain_vip(loadbalancer.to_dict())
        for listener in loadbalancer.listeners or ():
            self.listener_create(listener)
        for pool in loadbalancer.pools or ():
            self.pool_create(pool)

    def loadbalancer_update(self, old_loadbalancer: Any, new_loadbalancer: Any) -> None:
        _require_plain_vip(new_loadbalancer.to_dict())

    def listener_create(self, listener: Any) -> None:
        _require_one('protocol', listener.protocol, 'TCP', 'UDP')
        _require(not listener.allowed_cidrs, "filter clients by the members' security groups")
        _require((listener.connection_limit or -1) < 0, 'connections cannot be limited')
        _require(not listener.l7policies, 'L7 policies are not supported')

    def pool_create(self, pool: Any) -> None:
        _require_one('protocol', pool.protocol, 'TCP', 'UDP')
        _require_one('algorithm', pool.lb_algorithm, 'SOURCE_IP_PORT')
        _require_one('persistence', (pool.session_persistence or {}).get('type'), 'SOURCE_IP')
        _require(not pool.tls_enabled, 'connections to members cannot be encrypted')
        self.member_batch_update(pool.pool_id, pool.members or [])
        if pool.healthmonitor:
            self.health_monitor_create(pool.healthmonitor)

    def member_create(self, member: Any) -> None:
        _require_unicast(member.address)
        _require(not member.backup, 'backup members are not supported')
        _require(not (member.monitor_address or member.monitor_port),
                 'a separate monitor address or port is not supported')

    def health_monitor_create(self, healthmonitor: Any) -> None:
        _require_one('monitor type', healthmonitor.type, 'TCP')

    def listener_update(self, old_listener: Any, new_listener: Any) -> None:
        self.listener_create(new_listener)

    def pool_update(self, old_pool: Any, new_pool: Any) -> None:
        self.pool_create(new_pool)

    def member_update(self, old_member: Any, new_member: Any) -> None:
        self.member_create(new_member)

    def member_batch_update(self, pool_id: str, members: list[Any]) -> None:
        for member in members:
            self.member_create(member)

    def get_supported_flavor_metadata(self) -> Json:
        return {}

    def _accept(self, *args: Any, **kwargs: Any) -> None:
        pass

    health_monitor_update = _accept
    loadbalancer_delete = listener_delete = pool_delete = _accept
    member_delete = health_monitor_delete = _accept


def _require(holds: bool, otherwise: str) -> None:
    if not holds:
        raise exceptions.UnsupportedOptionError(
            user_fault_string=otherwise, operator_fault_string=otherwise)


def _require_one(what: str, value: Any, *known: str) -> None:
    _require(not value or value in known, f'{what} {value}; use {" or ".join(known)}')


def _require_plain_vip(fields: Json) -> None:
    _require(not fields.get('vip_sg_ids'),
             "a VIP has no security groups; filter clients by the members' security groups")
    _require(not fields.get('vip_qos_policy_id'),
             "a VIP has no QoS policy; set one on the members' ports")


def _require_unicast(text: Any) -> None:
    if text:
        address = ipaddress.ip_address(text)
        is_unicast = 0 < address.packed[0] < 224 and not address.is_loopback
        _require(address.version == 4 and is_unicast, f"{text}; use a host's IPv4 address")
