/** The choice of the endpoint on which `midonet capture` listens. */
import test from 'ava'
import { findEndpoint } from '../../cli/midonet/capture-command.ts'

const endpoint = (id: string, network: string, host: string, last: number) => ({
  ...{ id, network, host, mac: '02:00:00:00:00:01', address: `10.1.0.${last}/24` },
  ...{ interface: `mn${last}`, publications: [] },
})
const containers = {
  endpoints: [
    endpoint('e1', 'n1', 'here', 1),
    endpoint('e2', 'n2', 'here', 2),
    endpoint('e3', 'n1', 'there', 3),
    endpoint('e4', 'n1', 'there', 4),
  ],
  names: new Map(
    Object.entries({ e1: 'web', e2: 'web', e3: 'web', e4: 'db', n1: 'front', n2: 'back' }),
  ),
  hosts: new Map([['there', 'node2']]),
  host: 'here',
}

test('capture finds a local container by name and network, or by address', (t) => {
  t.is(findEndpoint(containers, 'web', 'front').id, 'e1')
  t.is(findEndpoint(containers, '10.1.0.2', undefined).id, 'e2')
})

test('capture explains why a name selects no interface', (t) => {
  for (const [name, network, message] of [
    [
      'web',
      undefined,
      'container web is on several networks; choose one with --network: back, front',
    ],
    ['web', 'side', 'container web is not on network side; use back, front'],
    ['db', undefined, 'container db is on host node2; run the command there'],
    ['wep', undefined, 'no running container on a MidoNet network is named wep; did you mean web?'],
  ] as const)
    t.throws(() => findEndpoint(containers, name, network), { message })
})
