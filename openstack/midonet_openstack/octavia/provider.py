"""The provider driver in Octavia's API. It only rejects unsupported options.

An accepted change is pending in Octavia's database, where the worker finds it. Therefore no request
fails or is lost while an agent is down.
"""
import ipaddress
import json
from importlib import resources
from typing import Any

from octavia_lib.api.drivers import exceptions, provider_base
from oslo_config import cfg

from midonet_openstack.client import Json

SUPPORT = json.loads(resources.files('midonet_openstack').joinpath('support.json').read_text())
REMEDIES = {
    'vip_sg_ids': "a VIP has no security groups; filter clients by the members' security groups",
    'vip_qos_policy_id': "a VIP has no QoS policy; set one on the members' ports",
    'allowed_cidrs': "allowed_cidrs; filter clients by the members' security groups",
}
ADDRESSES_MAX = 16
DELAY_MAX_S = 3600
TIMEOUT_MAX_S = 600


class MidonetProviderDriver(provider_base.ProviderDriver):
    """TCP and UDP over IPv4 and IPv6. Fields that a request leaves out are false."""

    def create_vip_port(self, loadbalancer_id: str, project_id: str, vip_dictionary: Json,
                        *additional_vips: Any) -> Any:
        """Validates the VIP, whose options only this call receives. Octavia creates the port."""
        _require_supported('loadbalancers', vip_dictionary)
        raise exceptions.NotImplementedError()

    def loadbalancer_create(self, loadbalancer: Any) -> None:
        _require_unicast(loadbalancer.vip_address)
        _require(len(loadbalancer.additional_vips or ()) < ADDRESSES_MAX,
                 f'a load balancer has at most {ADDRESSES_MAX} addresses; create another one')
        _require_supported('loadbalancers', vars(loadbalancer))
        for listener in loadbalancer.listeners or ():
            self.listener_create(listener)
        for pool in loadbalancer.pools or ():
            self.pool_create(pool)

    def loadbalancer_update(self, old_loadbalancer: Any, new_loadbalancer: Any) -> None:
        _require_supported('loadbalancers', vars(new_loadbalancer))

    def listener_create(self, listener: Any) -> None:
        _require_one('protocol', listener.protocol, 'TCP', 'UDP')
        _require_supported('listeners', vars(listener))
        if listener.default_pool:
            self.pool_create(listener.default_pool)

    def pool_create(self, pool: Any) -> None:
        _require_one('protocol', pool.protocol, 'TCP', 'UDP')
        _require_one('algorithm', pool.lb_algorithm, 'SOURCE_IP_PORT')
        _require_supported('pools', vars(pool))
        persistence = pool.session_persistence or {}
        _require_one('persistence', persistence.get('type'), 'SOURCE_IP')
        _require_supported('session_persistence', persistence)
        self.member_batch_update(pool.pool_id, pool.members or [])
        if pool.healthmonitor:
            self.health_monitor_create(pool.healthmonitor)

    def member_create(self, member: Any) -> None:
        _require_unicast(member.address)
        _require_supported('members', vars(member))

    def health_monitor_create(self, healthmonitor: Any) -> None:
        _require_one('monitor type', healthmonitor.type, 'TCP')
        _require_supported('healthmonitors', vars(healthmonitor))
        for name, most in (('delay', DELAY_MAX_S), ('timeout', TIMEOUT_MAX_S)):
            value = getattr(healthmonitor, name)
            _require(not isinstance(value, int) or 1 <= value <= most,
                     f'{name} {value}; use 1 to {most} seconds')

    def listener_update(self, old_listener: Any, new_listener: Any) -> None:
        # Earlier versions accepted timeouts, which a client may send again unchanged.
        fields = vars(new_listener).items()
        _require_supported('listeners', {
            name: value for name, value in fields if value != getattr(old_listener, name, None)})

    def pool_update(self, old_pool: Any, new_pool: Any) -> None:
        self.pool_create(new_pool)

    def member_update(self, old_member: Any, new_member: Any) -> None:
        self.member_create(new_member)

    def health_monitor_update(self, old_healthmonitor: Any, new_healthmonitor: Any) -> None:
        self.health_monitor_create(new_healthmonitor)

    def member_batch_update(self, pool_id: str, members: list[Any]) -> None:
        for member in members:
            self.member_create(member)

    def get_supported_flavor_metadata(self) -> Json:
        return {}

    def _accept(self, *args: Any, **kwargs: Any) -> None:
        pass

    loadbalancer_delete = listener_delete = pool_delete = _accept
    member_delete = health_monitor_delete = _accept


def _require(holds: bool, otherwise: str) -> None:
    if not holds:
        raise exceptions.UnsupportedOptionError(
            user_fault_string=otherwise, operator_fault_string=otherwise)


def _require_one(what: str, value: Any, *known: str) -> None:
    _require(not value or value in known, f'{what} {value}; use {" or ".join(known)}')


def _require_supported(resource: str, fields: Json) -> None:
    defaults = _defaults()
    for name in SUPPORT['octavia'][resource]['rejected']:
        value = fields.get(name)
        _require(not value or value == defaults.get(name),
                 REMEDIES.get(name, f'{name} is not supported; omit it'))


def _defaults() -> Json:
    """Returns the values that Octavia fills in for the fields that a request omits or resets."""
    api, amphora = cfg.CONF.api_settings, cfg.CONF.haproxy_amphora
    timeouts = ('client_data', 'member_connect', 'member_data', 'tcp_inspect')
    return {
        **{f'timeout_{name}': amphora[f'timeout_{name}'] for name in timeouts},
        'connection_limit': -1,
        'client_authentication': 'NONE',
        'tls_ciphers': api.default_listener_ciphers,
        'tls_versions': api.default_listener_tls_versions,
        'alpn_protocols': api.default_listener_alpn_protocols,
    }


def _require_unicast(text: Any) -> None:
    if text:
        address = ipaddress.ip_address(text)
        is_special = address.is_loopback or address.is_multicast or address.is_reserved
        is_local = address.version == 6 and address.is_link_local
        _require(address.packed[0] > 0 and not (is_special or is_local),
                 f'{text}; use the address of a host')
