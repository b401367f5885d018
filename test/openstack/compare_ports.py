"""Prints the number of ports, and each field that the driver reads differently from the API."""
import json
from typing import Any

from neutron import manager
from neutron.common import config
from neutron_lib import context
from neutron_lib.plugins import directory

config.register_common_config_options()
config.init(['--config-file', '/etc/neutron/neutron.conf',
             '--config-file', '/etc/neutron/plugins/ml2/ml2_conf.ini'])
manager.init()

from midonet_openstack.neutron import objects  # noqa: E402


def text_of(value: Any) -> Any:
    """Sorts lists, because their order is not significant."""
    if isinstance(value, list):
        return sorted(map(text_of, value))
    return json.dumps(value, default=str, sort_keys=True)


theirs = directory.get_plugin().get_ports(context.get_admin_context())
ours = objects.read('ports', [port['id'] for port in theirs] + ['gone'])
print(len(ours), 'of', len(theirs))
for port in theirs:
    for field, value in ours[port['id']].items():
        if text_of(value) != text_of(port.get(field)):
            print(port['id'], field, value, port.get(field))
