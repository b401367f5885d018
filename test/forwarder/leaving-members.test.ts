/** The traffic of pool members that are drained, stopped, moved or lost. */
import test from 'ava'
import { tcpAck, tcpFin, tcpSyn } from '../../packet/tcp.ts'
import type { PoolMember } from '../../topology/model.ts'
import { icmp } from '../isolation/frames.ts'
import { replyTo } from './translating-world.ts'
import { addressOf, hosts, payloadOf, VipCluster } from './vip-cluster.ts'
import { put } from './world.ts'

const places = { 'c1-2': 'h1', 'c2-2': 'h1', 'c2-3': 'h1', 'c2-4': 'h2', 'c2-5': 'h3' }
const [staying, leaving, spare] = ['c2-3', 'c2-4', 'c2-5']

/** Opens connections from both networks and from outside, and returns those of the leaving member. */
function start(
  family: 4 | 6,
  balances: boolean,
  protocol: 'tcp' | 'udp',
  persistence: 'none' | 'sourceIp' = 'none',
) {
  const cluster = new VipCluster(family, places, 80, persistence)
  cluster.put(...hosts.map((id) => put('host', { id, name: id, balances })))
  cluster.addMembers([leaving])
  const all = ['c1-2', 'c2-2', 'up-h1', 'up-h2'].map((at, client) => {
    const request = cluster.request(at, protocol, 40_000, client)
    return [request, cluster.open(request)] as const
  })
  cluster.addMembers([staying])
  const member = cluster.topology.get('poolMember', leaving) as PoolMember
  const change = (fields: Partial<PoolMember>) =>
    cluster.put(put('poolMember', { ...member, ...fields }))
  return { cluster, all, change }
}

for (const family of [4, 6] as const)
  for (const balances of [true, false]) {
    const where = `IPv${family}, in ${balances ? 'the datapath' : 'the agents'}`

    test(`a drained member keeps its connections, and gets none from their ports: ${where}`, (t) => {
      for (const [fields, persistence] of [
        [{ adminUp: false }, 'none'],
        [{ weight: 0 }, 'none'],
        [{ unready: 'stopping' }, 'none'],
        [{ unready: 'stopping' }, 'sourceIp'],
      ] as const) {
        const { cluster, all, change } = start(family, balances, 'tcp', persistence)
        change(fields)
        for (const [request, arrived] of all) {
          t.deepEqual(cluster.carry(request, tcpFin | tcpAck), arrived)
          t.deepEqual(cluster.carry(replyTo(arrived), tcpFin | tcpAck), replyTo(request))
          t.deepEqual(cluster.carry(request), arrived)
          t.is(cluster.open(request).at, staying)
        }
      }
    })

    for (const persistence of ['none', 'sourceIp'] as const)
      test(`the address of a former member gets nothing: ${where}, persistence ${persistence}`, (t) => {
        for (const how of ['deleted', 'stopped', 'moved']) {
          const { cluster, all, change } = start(family, balances, 'udp', persistence)
          if (how === 'deleted') cluster.remove('poolMember', leaving)
          else
            change(how === 'moved' ? { address: addressOf(spare, family) } : { unready: 'stopped' })
          const members = how === 'moved' ? [staying, spare] : [staying]
          for (const [request] of all) {
            const { at, src, dst } = request
            const error = icmp(src, dst, family === 4 ? 3 : 1, [
              0,
              0,
              0,
              0,
              ...payloadOf(replyTo(request))[1],
            ])
            const early = cluster.route(at, error)
            // An error without a connection waits for the state of other hosts.
            cluster.run(1_000, 100)
            t.false(
              [early, ...cluster.delivered].some((sent) => sent?.interface === leaving),
              how,
            )
            for (const srcPort of [40_000, 40_001])
              t.true(members.includes(cluster.open({ ...request, srcPort }).at), how)
          }
        }
      })

    test(`a member works at the address of one that is stopped or unhealthy: ${where}`, (t) => {
      for (const unready of ['stopped', 'unhealthy'] as const) {
        const { cluster, change } = start(family, balances, 'tcp')
        cluster.remove('poolMember', staying)
        change({ unready })
        change({ id: 'heir' })
        t.is(cluster.open(cluster.request('c1-2', 'tcp', 41_000)).at, leaving)
      }
    })

    test(`a pool continues when a host dies, and a repeated SYN gets another member: ${where}`, (t) => {
      const { cluster, all, change } = start(family, balances, 'tcp')
      cluster.host('h2').isDead = true
      cluster.isBlocked = (from, to) => from === 'h2' || to === 'h2'
      const requests = all
        .slice(0, 3)
        .flatMap(([request]) =>
          [1, 2, 3, 4, 5, 6].map((n) => ({ ...request, srcPort: 41_000 + n })),
        )
      const lost = requests.filter((request) => cluster.carry(request, tcpSyn) === undefined)
      t.not(lost.length, 0)
      cluster.remove('hostAlive', 'h2')
      change({ status: 'inactive' })
      t.is(cluster.host('h1').forwarder.status().balancedByAgents.r === undefined, balances)
      for (const request of lost) t.is(cluster.open(request).at, staying)
    })
  }
