"""Prints, as JSON, the writable attributes of each resource of `neutron` or `octavia`.

They come from the installed packages, with the configuration of the running service.
"""
import importlib
import json
import sys
from typing import Any

OCTAVIA_TYPES = {
    'loadbalancers': ('load_balancer', 'LoadBalancer'),
    'listeners': ('listener', 'Listener'),
    'pools': ('pool', 'Pool'),
    'session_persistence': ('pool', 'SessionPersistence'),
    'members': ('member', 'Member'),
    'healthmonitors': ('health_monitor', 'HealthMonitor'),
}


def of_neutron() -> dict[str, list[str]]:
    from neutron import manager
    from neutron.api import extensions
    from neutron.common import config
    from neutron_lib.api import attributes

    config.register_common_config_options()
    config.init(['--config-file', '/etc/neutron/neutron.conf',
                 '--config-file', '/etc/neutron/plugins/ml2/ml2_conf.ini'])
    manager.init()
    announced = extensions.PluginAwareExtensionManager.get_instance()
    announced.extend_resources('2.0', attributes.RESOURCES)
    served = {one.collection: one.attr_map for one in announced.get_resources()}
    served |= dict.fromkeys(('networks', 'subnets', 'subnetpools', 'ports'))

    def writable(fields: dict[str, Any]) -> list[str]:
        return [name for name, field in fields.get('parameters', fields).items()
                if isinstance(field, dict) and (field.get('allow_post') or field.get('allow_put'))]

    # An extension registers its attributes centrally, or passes them with its resource.
    known = attributes.RESOURCES
    return {name.replace('-', '_'): writable(own or {}) + writable(
        known.get(name) or known.get(name.replace('-', '_')) or {}) for name, own in served.items()}


def of_octavia() -> dict[str, list[str]]:
    from wsme import types

    found: dict[str, list[str]] = {}
    for resource, (name, prefix) in OCTAVIA_TYPES.items():
        module = importlib.import_module(f'octavia.api.v2.types.{name}')
        for request in ('POST', 'PUT', 'SingleCreate'):
            body = getattr(module, prefix + request, None)
            if body is not None:
                types.registry.register(body)
                found.setdefault(resource, []).extend(a.key for a in types.list_attributes(body))
    return found


print(json.dumps(of_neutron() if sys.argv[1] == 'neutron' else of_octavia()))
