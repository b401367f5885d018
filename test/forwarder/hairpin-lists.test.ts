/** The ingress list of a pool member, for clients on its own network. */
import test from 'ava'
import { tcpSyn } from '../../packet/tcp.ts'
import { admittedMac } from '../../topology/policy/ids.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import { ip, tcp } from '../isolation/frames.ts'
import { endpointAt, outside, Site, type SiteEndpoint } from '../isolation/site.ts'
import { frameOf } from '../isolation/talk.ts'

for (const ct of [true, false])
  for (const [field, vip] of [
    ['ip', '10.200.0.1'],
    ['ip6', 'fd00:200::1'],
  ] as const)
    test(`a list admits only its client through the VIP ${vip}: ${ct ? 'ct' : 'flow state'}`, async (t) => {
      const [client, stranger, member] = [endpointAt(1, 2), endpointAt(1, 3), endpointAt(1, 4)]
      const site = await Site.open(
        (plan) => {
          plan.network(1)
          plan.container(member, { policy: { ingress: ['client:80'] } })
          plan.container(client, { name: 'client' })
          plan.container(stranger, { name: 'stranger' })
          plan.vip(vip, member, 80)
        },
        memoryWorld(new MemoryDatapath({ guard: true, ct })),
      )
      const reaches = (from: SiteEndpoint, to: string, next: SiteEndpoint, mac = from.mac) =>
        site
          .inject(
            from,
            frameOf({ ...from, mac }, next, ip(from[field], to, 6, tcp(4000, 80, tcpSyn))),
          )
          .some(({ name }) => name === member.id)
      t.true(reaches(client, vip, outside))
      t.false(reaches(stranger, vip, outside))
      t.false(reaches(stranger, member[field], member, admittedMac))
      const forger = { ...stranger, [field]: endpointAt(1, 1)[field] }
      t.false(reaches(forger, member[field], member, admittedMac))
    })
