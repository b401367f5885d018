/** The members of pools in the status and the events. */
import test from 'ava'
import { describeChanges } from '../../diagnostics/events/describe.ts'
import { describeVips, findBalancerProblems } from '../../diagnostics/status/balancers.ts'
import { formatIdleMembers } from '../../diagnostics/status/status.ts'
import { putServicePool } from '../../driver/model/balance/service-pool.ts'
import { formatProblem } from '../../problems/index.ts'
import type { PoolMember } from '../../topology/model.ts'
import { host, openTopology, putEndpoint, putNetwork } from '../gateway/topology.ts'

const pool = 'label:pool'
const names = new Map([
  ['e1', 'web-1'],
  [pool, 'api'],
])
const member = { pool, address: '10.1.0.5', port: 0, weight: 1, adminUp: true, endpoint: 'e1' }

async function openPool(fields: Partial<PoolMember> = {}) {
  return openTopology((draft) => {
    draft.put('host', { id: 'second', name: 'second' })
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24', { host })
    putEndpoint(draft, 'e1', 'red', '10.1.0.5/24', [])
    putServicePool(draft, {
      id: pool,
      router: 'r1',
      address: '198.19.0.1',
      names: ['api'],
      ports: [],
    })
    draft.put('poolMember', { id: 'label:e1', ...member, ...fields })
  })
}

test('the member of a dead host is not healthy, and a pool without another is a problem', async (t) => {
  const store = await openPool()
  const view = (isDead: boolean) => ({
    store,
    hostId: 'second',
    names,
    liveness: { isDead: () => isDead },
  })
  t.like(describeVips(view(false))[0], { pool: 'api', healthyMembers: 1, idleMembers: undefined })
  t.deepEqual(findBalancerProblems(view(false)), [])
  const vips = describeVips(view(true))
  t.like(vips[0], { members: 1, healthyMembers: 0 })
  t.regex(formatIdleMembers(vips).join(), /^Not healthy in pool api: web-1 on \S+ \(host down\)\.$/)
  t.regex(
    findBalancerProblems(view(true)).map(formatProblem).join(),
    /repair web-1 on \S+ \(host down\)$/,
  )
})

test("a label's pool that is starting or stopping is no problem", async (t) => {
  for (const unready of ['starting', 'stopping', 'unhealthy'] as const) {
    const store = await openPool({ unready })
    const view = { store, hostId: host, names, liveness: { isDead: () => false } }
    t.is(describeVips(view)[0]?.healthyMembers, 0)
    t.is(findBalancerProblems(view).length, unready === 'unhealthy' ? 1 : 0, unready)
  }
})

test('a member that follows its container causes no event, but its health check does', async (t) => {
  const store = await openPool()
  const before: PoolMember = { ...member, id: 'mine', container: 'web' }
  const actions = (fields: Partial<PoolMember>) =>
    describeChanges(store, [
      { kind: 'poolMember', id: 'mine', before, value: { ...before, ...fields } },
    ]).map(({ action }) => action)
  t.deepEqual(actions({ unready: 'stopped', address: '10.1.0.6' }), [])
  t.deepEqual(actions({ status: 'inactive' }), ['unhealthy'])
  t.deepEqual(actions({ weight: 2 }), ['update'])
})
