"""The provider agent, which sends load balancers to the agents and their status to Octavia."""
import contextlib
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
GONE = (constants.PENDING_DELETE, constants.DELETED)


def run(exit_event: threading.Event) -> None:
    """Runs in a separate process. Octavia's driver agent restarts it if it raises."""
    paths = cfg.CONF.driver_agent
    octavia = driver_lib.DriverLibrary(
        paths.status_socket_path, paths.stats_socket_path, paths.get_socket_path)
    all_at = 0.0
    while not exit_event.wait(PENDING_S):
        is_all = time.monotonic() >= all_at
        try:
            for balancer_id in _find_all() if is_all else _find(pending_only=True):
                status = _send(balancer_id)
                if status:
                    octavia.update_loadbalancer_status(status)
        except AgentError as error:
            LOG.warning('No MidoNet agent is reachable: %s', error)
        else:
            all_at = time.monotonic() + ALL_S if is_all else all_at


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
    # Octavia rejects requests while a change is pending, so this overwrites no other change.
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
         'health_monitor': fields(pool.health_monitor,
                                  'id', 'enabled', 'delay', 'timeout', 'fall_threshold'),
         'members': each(pool.members, 'ip_address', 'protocol_port', 'weight')}
        for pool in balancer.pools if pool.provisioning_status not in GONE]
    return {'id': balancer.id, 'enabled': balancer.enabled, 'pools': pools,
            'vip': fields(balancer.vip, 'ip_address', 'subnet_id', 'port_id'),
            'listeners': each(balancer.listeners, 'protocol', 'protocol_port', 'default_pool_id')}


def _judge(balancer: Any) -> Iterator[tuple[str, Any, str]]:
    """Yields each child object with its collection and operating status."""
    def judged(collection: str, row: Any, status: str) -> tuple[str, Any, str]:
        return collection, row, status if row.enabled else constants.OFFLINE

    pools = {}
    for pool in balancer.pools:
        health = _read_health(pool)
        for member in pool.members:
            yield judged('members', member, health.get(member.id, constants.NO_MONITOR))
        if pool.health_monitor:
            yield judged('healthmonitors', pool.health_monitor, constants.ONLINE)
        pools[pool.id] = _sum_up(set(health.values()))
        yield judged('pools', pool, pools[pool.id])
    for listener in balancer.listeners:
        yield judged('listeners', listener, pools.get(listener.default_pool_id, constants.ONLINE))
    yield judged('loadbalancers', balancer, _sum_up(set(pools.values())))


def _read_health(pool: Any) -> dict[str, str]:
    if not (pool.health_monitor and pool.health_monitor.enabled):
        return {}
    members = CLIENT.call(f'/v1/poolMember?pool={pool.id}&adminUp=true&limit=10000')
    return {one['id']: constants.ERROR if one.get('status') == 'inactive' else constants.ONLINE
            for one in members}


def _sum_up(statuses: set[str]) -> str:
    return str(constants.DEGRADED if len(statuses) > 1 else next(iter(statuses), constants.ONLINE))
