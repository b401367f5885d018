/** Health checks of a member with lists or security groups. */
import test from 'ava'
import { keyOfFrame } from '../../datapath/connection-lookup.ts'
import { tcpFlags, tpSrc } from '../../packet/key-fields.ts'
import { tcpAck, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import { ip, tcp } from '../isolation/frames.ts'
import { type Attachment, endpointAt, outside, Site } from '../isolation/site.ts'
import { frameOf } from '../isolation/talk.ts'

const [gateway, member] = [endpointAt(1, 1), endpointAt(1, 4)]
const filters: Readonly<Record<string, Attachment>> = {
  'an egress list': { policy: { egress: ['db:5432'] } },
  'empty lists': { policy: { egress: [], ingress: [] } },
  'a group': { groups: ['closed'] },
  'a group in observe mode': { groups: ['observed'] },
}
const datapaths = {
  prepared: { guard: true },
  'without guards': {},
  'in flow state': { ct: false, track: false },
} as const

for (const [filter, attachment] of Object.entries(filters))
  for (const [kind, options] of Object.entries(datapaths))
    for (const [field, vip, stranger] of [
      ['ip', '10.200.0.1', '44.0.0.1'],
      ['ip6', 'fd00:200::1', '2001:db8::1'],
    ] as const)
      test(`a health check passes ${filter}, and nothing else does: ${field}, ${kind}`, async (t) => {
        let nowMs = 1_000_000
        const now = () => nowMs
        const world = memoryWorld(new MemoryDatapath({ ...options, now }))
        const site = await Site.open(
          (plan) => {
            plan.network(1)
            plan.uplink()
            for (const id of ['closed', 'closed-out', 'observed', 'observed-out']) {
              plan.group(id, ['drop'])
              if (id.startsWith('observed'))
                plan.draft.put('chain', { id, name: id, observes: true })
            }
            plan.container(member, attachment)
            plan.vip(vip, member, 80)
            const times = { delaySeconds: 1, timeoutSeconds: 1, maxRetries: 1 }
            const monitored = { loadBalancer: 'balancer', healthMonitor: 'tcp', adminUp: true }
            plan.draft.put('healthMonitor', { id: 'tcp', kind: 'tcp', adminUp: true, ...times })
            plan.draft.put('balancerPool', { id: 'pool', ...monitored })
          },
          world,
          { now },
        )
        const answer = (to: string, port: number, flags: number) =>
          site.inject(
            member,
            frameOf(member, gateway, ip(member[field], to, 6, tcp(80, port, flags))),
          )
        const check = (flags: number) => {
          site.forwarder.tick()
          const [syn] = world
            .take()
            .map(({ frame }) => keyOfFrame(frame))
            .filter((key) => tcpFlags(key) === tcpSyn)
          const port = syn === undefined ? 0 : tpSrc(syn)
          answer(gateway[field], port, flags)
          nowMs += 1_000
          return port
        }
        const results = () => site.forwarder.takeHealth().map(({ status }) => status)
        check(tcpSyn | tcpAck)
        check(tcpRst | tcpAck)
        t.deepEqual(results(), ['active'])
        const port = check(tcpSyn | tcpAck)
        t.deepEqual(results(), ['inactive'])
        t.deepEqual(site.forwarder.takeDenials(true), [])
        if (attachment.groups?.includes('observed')) return
        for (const to of [gateway[field], outside[field], stranger])
          for (const flags of [tcpSyn, tcpSyn | tcpAck, tcpAck])
            for (const toPort of [port, port + 1])
              t.false(answer(to, toPort, flags).some(({ name }) => name !== member.id))
      })
