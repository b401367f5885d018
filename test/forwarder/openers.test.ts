/** The recognition of replies from the members of a pool, of which a simulation samples only one. */
import test from 'ava'
import { Openers, receivedBy } from '../../forwarder/observe/openers.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import { ip, udp } from '../isolation/frames.ts'
import { endpointAt, Site } from '../isolation/site.ts'
import { frameOf } from '../isolation/talk.ts'

const [client, near, distant] = [endpointAt(1, 2), endpointAt(1, 3), endpointAt(2, 2)]
const vip = { ...distant, ip: '10.200.0.1' }

test("a reply from another network is recognized if the sampled member is on the client's network", async (t) => {
  const { forwarder } = await Site.open(
    (plan) => {
      for (const number of [1, 2]) plan.network(number)
      for (const one of [client, near, distant]) plan.container(one)
      plan.vip(vip.ip, near, 81)
      const member = { id: 'distant', pool: 'pool', address: distant.ip, port: 81 }
      plan.draft.put('poolMember', { ...member, weight: 1, adminUp: true })
    },
    memoryWorld(new MemoryDatapath({ guard: true, ct: true })),
  )
  const frame = Buffer.from(frameOf(client, vip, ip(client.ip, vip.ip, 17, udp(40_000, 81))))
  const trip = forwarder.traceRoundTrip(client.id, frame.toString('hex'), { member: 'member' })
  t.like(trip.received, { src: endpointAt(1, 1).ip, dst: near.ip })
  const sent = { protocol: 17, src: client.ip, dst: vip.ip, srcPort: 40_000, dstPort: 81 }
  const openers = new Openers()
  openers.set({ generation: 1 }, receivedBy(forwarder.topology, sent, trip))
  const reply = { protocol: 17, src: distant.ip, dst: client.ip, srcPort: 81, dstPort: 40_000 }
  t.true(openers.isReply({ generation: 2 }, reply))
  t.false(openers.isReply({ generation: 2 }, { ...reply, srcPort: 82 }))
})
