"""Does one repair as the worker does. Prints its seconds, and those of Neutron's reading."""
import time
from typing import Any

from neutron import manager
from neutron.common import config

config.register_common_config_options()
config.init(['--config-file', '/etc/neutron/neutron.conf',
             '--config-file', '/etc/neutron/plugins/ml2/ml2_conf.ini'])
manager.init()

from midonet_openstack.neutron import objects, worker  # noqa: E402

read, reading_s = objects.read, []


def timed_read(name: str, ids: list[str]) -> Any:
    start = time.monotonic()
    found = read(name, ids)
    reading_s.append(time.monotonic() - start)
    return found


objects.read = timed_read
begun = time.monotonic()
worker.repair()
print(time.monotonic() - begun, sum(reading_s))
