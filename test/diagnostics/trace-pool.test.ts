/** A trace to a VIP describes a new connection, whichever connections exist. */
import test from 'ava'
import { traceBetween } from '../../trace/between.ts'
import { clientPort } from '../../trace/path.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import { ip, udp } from '../isolation/frames.ts'
import { endpointAt, Site } from '../isolation/site.ts'
import { frameOf } from '../isolation/talk.ts'
import { directoryOf, worldOf } from './trace-world.ts'

test('a connection from the default source port does not hide a failing member', async (t) => {
  const [client, open, closed] = [endpointAt(1, 2), endpointAt(2, 2), endpointAt(2, 3)]
  const vip = '10.200.0.1'
  const site = await Site.open(
    (plan) => {
      for (const number of [1, 2]) plan.network(number)
      for (const endpoint of [client, open]) plan.container(endpoint)
      plan.container(closed, { policy: { ingress: [] } })
      plan.vip(vip, open, 80)
    },
    memoryWorld(new MemoryDatapath({ ct: false })),
  )
  for (const port of [clientPort, clientPort + 1])
    t.like(site.inject(client, frameOf(client, open, ip(client.ip, vip, 17, udp(port, 80)))), [
      { name: open.id },
    ])
  const member = { id: 'closed', pool: 'pool', address: closed.ip, port: 80 }
  await site.change(({ draft }) => draft.put('poolMember', { ...member, weight: 1, adminUp: true }))
  const world = worldOf(site.store, site.forwarder)
  const ends = { from: client.ip, to: `${vip}:80/udp` }
  const { typedVerdict } = await traceBetween(world, directoryOf(world.reader, new Map()), ends)
  t.is(typedVerdict.code, 'some-members-fail')
})
