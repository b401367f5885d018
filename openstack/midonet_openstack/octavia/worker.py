"""The provider agent, which sends load balancers to the agents and their status to Octavia."""
import contextlib
import hashlib
import threading
import time
from typing import Any, Iterator, Optional

from octavia.db import api as db_api
from octavia.db import models
from octavia_lib.api.drivers import driver_lib
from octavia_lib.common import constants
from oslo_config import cfg
from oslo_log import log

from midonet_openstack.client import AgentError, Client, Json

LOG = log.getLogger(__name__)
CLIENT = Client()
PENDING_S = 1
# The interval of a full resynchronization, which also updates the members' health.
ALL_S = 20
RENEW_S = 5
# The number of consecutive failures after which a pending load balancer is reported as ERROR.
FAILURES_MAX = 3
GONE = (constants.PENDING_DELETE, constants.DELETED)


def run(exit_event: threading.Event) -> None:
    """Runs in a separate process of each controller."""
    worker = Worker()
    while not exit_event.wait(PENDING_S):
        try:
            worker.step()
        except LeaseLostError:
            LOG.debug('Another controller holds the lease')
        except AgentError as error:
            LOG.warning('No MidoNet agent is reachable: %s', error)
        except Exception:
            LOG.exception('The MidoNet provider agent will try again')


class LeaseLostError(Exception):
    """Another controller holds the lease, or has held it since the current pass began."""


class Worker:
    """Acts only while it holds the lease (neutron/worker-lease.ts)."""

    def __init__(self) -> None:
        paths = cfg.CONF.driver_agent
        self._octavia = driver_lib.DriverLibrary(
            paths.status_socket_path, paths.stats_socket_path, paths.get_socket_path)
        # The name survives a restart, so that a controller does not wait for its own lease.
        name = f'{cfg.CONF.host} {paths.status_socket_path}'
        self._holder = hashlib.sha256(name.encode()).hexdigest()
        self._term: Optional[str] = None
        self._renew_at = self._all_at = 0.0
        self._failures: dict[str, int] = {}

    def step(self) -> None:
        """Handles the pending load balancers, or periodically all of them."""
        is_all = time.monotonic() >= self._all_at
        pending = _find(pending_only=True)
        self._failures = {one: count for one, count in self._failures.items() if one in pending}
        if not (is_all or pending):
            return
        self._term = None
        self._renew()
        for balancer_id in dict.fromkeys([*pending, *(_find_all() if is_all else ())]):
            if time.monotonic() >= self._renew_at:
                self._renew()
            self._handle(balancer_id, balancer_id in pending)
        if is_all:
            self._all_at = time.monotonic() + ALL_S

    def _handle(self, balancer_id: str, is_pending: bool) -> None:
        """A failure must not keep the other load balancers waiting."""
        try:
            if self._failures.get(balancer_id, 0) < FAILURES_MAX:
                self._report(_send(balancer_id))
            else:
                failed = {'id': balancer_id, 'provisioning_status': constants.ERROR}
                self._report({'loadbalancers': [failed]})
            self._failures.pop(balancer_id, None)
        except LeaseLostError:
            raise
        except AgentError as error:
            # This ends the pass if the agents are down.
            self._renew()
            LOG.warning('Cannot send load balancer %s: %s', balancer_id, error)
        except Exception as error:
            LOG.warning('Cannot update load balancer %s: %s', balancer_id,
                        getattr(error, 'fault_string', error))
            if is_pending:
                self._failures[balancer_id] = self._failures.get(balancer_id, 0) + 1

    def _report(self, status: Optional[Json]) -> None:
        if status:
            self._renew()
            self._octavia.update_loadbalancer_status(status)

    def _renew(self) -> None:
        term = CLIENT.call('/neutron/lease', {'holder': self._holder})['term']
        if term is None or self._term not in (None, term):
            raise LeaseLostError()
        self._term = term
        self._renew_at = time.monotonic() + RENEW_S


def _find(pending_only: bool) -> list[str]:
    status = models.LoadBalancer.provisioning_status
    wanted = status.like('PENDING%') if pending_only else status != constants.DELETED
    with contextlib.closing(db_api.get_session()) as session:
        rows = session.query(models.LoadBalancer.id).filter_by(provider='midonet').filter(wanted)
        return [row.id for row in rows]


def _find_all() -> list[str]:
    """Returns all load balancer ids, including those that only the agents have."""
    revisions = dict.fromkeys(_find(pending_only=False), 0)
    answer = CLIENT.call('/neutron/compare', {'revisions': {'loadbalancers': revisions}})
    return list(dict.fromkeys([*(one['id'] for one in answer['differences']), *revisions]))


def _send(balancer_id: str) -> Optional[Json]:
    """Returns the status changes to report to Octavia."""
    with contextlib.closing(db_api.get_session()) as session:
        balancer = session.get(models.LoadBalancer, balancer_id)
        is_gone = balancer is None or balancer.provisioning_status in GONE
        # An update bypasses the driver's check of the VIP's security groups.
        has_groups = not is_gone and bool(getattr(balancer.vip, 'sg_ids', None))
        change = {'resource': 'loadbalancers', 'id': balancer_id,
                  'object': None if is_gone or has_groups else _describe(balancer)}
        refused = CLIENT.call('/neutron/changes', {'changes': [change]})['refused']
        if has_groups:
            refused = [f'{balancer_id}: a VIP has no security groups; remove them']
        if refused:
            LOG.error('MidoNet rejected a load balancer: %s', refused)
        if balancer is None:
            return None
        status: Json = {}
        for collection, row, operating in _judge(balancer):
            news = _news(balancer, row, operating, bool(refused))
            if news:
                status.setdefault(collection, []).append({'id': row.id, **news})
        return status


def _news(balancer: Any, row: Any, operating: str, is_refused: bool) -> Json:
    news = {} if row.operating_status == operating else {'operating_status': operating}
    # Octavia rejects requests while a change is pending, and no other worker acts, so this
    # overwrites no other change.
    if not balancer.provisioning_status.startswith('PENDING'):
        return news
    owners = (balancer, getattr(row, 'pool', row), row)
    is_gone = any(one.provisioning_status in GONE for one in owners)
    done = constants.DELETED if is_gone else constants.ACTIVE
    return {**news, 'provisioning_status': constants.ERROR if is_refused else done}


def _describe(balancer: Any) -> Json:
    def fields(row: Any, *names: str) -> Optional[Json]:
        is_there = row is not None and getattr(row, 'provisioning_status', None) not in GONE
        return {name: getattr(row, name) for name in names} if is_there else None

    def each(rows: list[Any], *names: str) -> list[Json]:
        return [one for row in rows if (one := fields(row, 'id', 'enabled', *names))]

    pools = [
        {'id': pool.id, 'enabled': pool.enabled,
         'session_persistence': fields(pool.session_persistence, 'type'),
         'health_monitor': fields(pool.health_monitor, 'id', 'enabled', 'delay', 'timeout',
                                  'fall_threshold', 'rise_threshold'),
         'members': each(pool.members, 'ip_address', 'protocol_port', 'weight', 'subnet_id')}
        for pool in balancer.pools if pool.provisioning_status not in GONE]
    return {'id': balancer.id, 'enabled': balancer.enabled, 'pools': pools,
            'vip': fields(balancer.vip, 'ip_address', 'subnet_id', 'port_id'),
            'additional_vips': [fields(one, 'ip_address', 'subnet_id')
                                for one in balancer.additional_vips],
            'listeners': each(balancer.listeners, 'protocol', 'protocol_port', 'default_pool_id')}


def _judge(balancer: Any) -> Iterator[tuple[str, Any, str]]:
    """Yields each child object with its collection and operating status."""
    def judged(collection: str, row: Any, status: str) -> tuple[str, Any, str]:
        return collection, row, status if row.enabled else constants.OFFLINE

    pools = {}
    for pool in balancer.pools:
        health = _read_health(pool)
        for member in pool.members:
            yield judged('members', member, health.get(member.id, constants.OFFLINE))
        if pool.health_monitor:
            yield judged('healthmonitors', pool.health_monitor, constants.ONLINE)
        pools[pool.id] = _sum_up({constants.ERROR if one == constants.ERROR else constants.ONLINE
                                  for one in health.values()})
        yield judged('pools', pool, pools[pool.id])
    for listener in balancer.listeners:
        yield judged('listeners', listener, pools.get(listener.default_pool_id, constants.ONLINE))
    yield judged('loadbalancers', balancer, _sum_up(set(pools.values())))


def _read_health(pool: Any) -> dict[str, str]:
    """Returns the status of each enabled member. The agents omit one that they cannot reach."""
    members = [one.id for one in pool.members
               if one.enabled and one.provisioning_status not in GONE]
    known = CLIENT.call(f'/v1/poolMember?pool={pool.id}&limit=10000') if members else []
    statuses = {'active': constants.ONLINE, 'inactive': constants.ERROR}
    found = {one['id']: statuses.get(one.get('status'), constants.NO_MONITOR) for one in known}
    return {one: found.get(one, constants.ERROR) for one in members}


def _sum_up(statuses: set[str]) -> str:
    return str(constants.DEGRADED if len(statuses) > 1 else next(iter(statuses), constants.ONLINE))
