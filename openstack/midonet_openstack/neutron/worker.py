"""The worker that resends missed changes and writes the agents' status reports to Neutron.

It runs in one process of each server. Servers need no coordination, because it is idempotent.
"""
import gc
import os
import threading
import time
from typing import Any, Callable, Optional

from neutron.objects import trunk
from neutron_lib import constants, context, exceptions, worker
from neutron_lib.callbacks import events, registry, resources
from neutron_lib.plugins import constants as plugins
from neutron_lib.plugins import directory, utils
from oslo_concurrency import lockutils
from oslo_config import cfg
from oslo_log import log

from midonet_openstack.client import AgentError, Json
from midonet_openstack.neutron import objects

LOG = log.getLogger(__name__)
AGENT_TYPE = 'MidoNet agent'
CONTAINER_OWNER = 'network:midonet_container'
COMPARE_S = 30
HEARTBEAT_S = 15
RETRY_S = 2
REPAIR_GC_OBJECTS = 200_000


def subscribe() -> None:
    """Falls back to the RPC workers if no service starts the workers of drivers."""
    registry.subscribe(_stand_in, resources.PROCESS, events.AFTER_INIT)


def _stand_in(resource: str, event: str, trigger: Any, payload: Any = None) -> None:
    # The trigger is the starting worker or, in Zed, one of its methods.
    if type(getattr(trigger, '__self__', trigger)).__name__ == 'RpcWorker':
        MidonetWorker().start_threads()


class MidonetWorker(worker.BaseWorker):
    """Runs two threads, so that a long repair does not delay booting VMs."""

    def __init__(self) -> None:
        super().__init__(worker_process_count=1)
        self._digest = ''
        self._heartbeats: dict[str, float] = {}
        self._is_stopped = False
        self._compare_at = 0.0
        self._scopes: set[tuple[str, Optional[str]]] = set()

    def start(self, **_: Any) -> None:
        super().start(desc='MidoNet worker')
        self.start_threads()

    def start_threads(self) -> None:
        """Starts the threads. They wait while another process of this server is active."""
        threading.Thread(target=self._run, daemon=True).start()

    def stop(self, graceful: bool = True) -> None:
        self._is_stopped = True

    def wait(self) -> None:
        """Needs no cleanup, because the threads can end at any point."""

    def reset(self) -> None:
        """Needs no reset, because settings are read at each use."""

    def _run(self) -> None:
        lock = lockutils.InterProcessLock(os.path.join(cfg.CONF.state_path, 'midonet-worker.lock'))
        while not lock.acquire(blocking=False):
            time.sleep(RETRY_S)
        threading.Thread(target=self._repeat, args=(self._compare,), daemon=True).start()
        self._repeat(self._follow)

    def _repeat(self, step: Callable[[], None]) -> None:
        while not self._is_stopped:
            try:
                step()
            except AgentError as error:
                LOG.warning('No MidoNet agent is reachable: %s', error)
                # The agents are missing changes during this outage.
                self._compare_at = 0
                time.sleep(RETRY_S)
            except Exception:
                LOG.exception('The MidoNet worker will try again')
                time.sleep(RETRY_S)

    def _compare(self) -> None:
        if time.monotonic() < self._compare_at:
            time.sleep(1)
            return
        self._compare_at = time.monotonic() + COMPARE_S
        repair()
        # The address scope of a network changes without a new revision.
        scopes = objects.read_scopes()
        changed = sorted({network for network, _ in scopes ^ self._scopes})
        objects.send([{'resource': 'networks', 'id': one} for one in changed])
        self._scopes = scopes

    def _follow(self) -> None:
        news = objects.CLIENT.call('/neutron/news', {'known': self._digest})
        self._digest = news['digest']
        for host in news['hosts']:
            if time.monotonic() >= self._heartbeats.get(host, 0):
                _write(_report_agent, host)
                self._heartbeats[host] = time.monotonic() + HEARTBEAT_S
        for change in news['statuses']:
            _write(_set_status, change)
        for port_id in news['release']:
            _write(directory.get_plugin().delete_port, port_id)
        for reservation in news['reserve']:
            _write(_reserve, reservation)


def repair() -> None:
    """Sends the objects that differ between Neutron and the agents. Raises AgentError."""
    # The agent is queried first, so that an outage causes no database load.
    objects.CLIENT.call('/v1/')
    revisions = objects.read_revisions()
    differences = objects.CLIENT.call('/neutron/compare', {'revisions': revisions})['differences']
    if differences:
        LOG.info('%d objects differ in MidoNet, and are sent again', len(differences))
    # Subports are added and removed without a new revision.
    trunks = [{'resource': 'trunks', 'id': one} for one in revisions.get('trunks', ())]
    # Reading allocates so much that the garbage collector would repeatedly scan all of Neutron,
    # and each batch several times while it is still in use.
    thresholds = gc.get_threshold()
    gc.freeze()
    gc.set_threshold(REPAIR_GC_OBJECTS)
    try:
        objects.send(differences + trunks, repair=True)
    finally:
        gc.set_threshold(*thresholds)
        gc.unfreeze()


def _write(action: Callable[[Any, Any], None], item: Any) -> None:
    """Applies one report. An error, such as for a deleted object, does not block others."""
    try:
        action(context.get_admin_context(), item)
    except exceptions.NeutronException as error:
        LOG.warning('Neutron rejected %s: %s', item, error)


def _report_agent(admin: Any, host: str) -> None:
    directory.get_plugin().create_or_update_agent(admin, {
        'agent_type': AGENT_TYPE, 'binary': 'midonet', 'host': host,
        'topic': constants.L2_AGENT_TOPIC})


def _set_status(admin: Any, change: Json) -> None:
    name, object_id, status = change['resource'], change['id'], change['status']
    if name == 'ports':
        # Neutron notifies Nova, which starts the VM, and ML2 notifies this driver.
        directory.get_plugin().update_port_status(admin, object_id, status)
        return
    if name == 'floatingips':
        directory.get_plugin(plugins.L3).update_floatingip_status(admin, object_id, status)
    else:
        trunk.Trunk.update_object(admin, {'status': status}, id=object_id)
    objects.send([change])


def _reserve(admin: Any, reservation: Json) -> None:
    plugin = directory.get_plugin()
    network = plugin.get_network(admin, reservation['network'])
    utils.create_port(plugin, admin, {'port': {
        'network_id': network['id'], 'project_id': network['project_id'], 'name': 'container',
        'device_owner': CONTAINER_OWNER, 'fixed_ips': [{'ip_address': reservation['address']}]}})
