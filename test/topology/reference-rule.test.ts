/** Referential integrity and uniqueness constraints. */
import { bridgePort, endpoint, network, route, routerPort, station, uplink } from './fixture.ts'
import { type Refusal, testRefusals } from './refusal.ts'

const missing: readonly Refusal[] = [
  [
    'a port needs its bridge',
    (draft) => draft.put('port', bridgePort('p', { bridge: 'none' })),
    'MISSING_REFERENCE',
    /^port p: bridge: bridge none does not exist; create it first/,
  ],
  [
    'a port needs its router',
    (draft) => draft.put('port', routerPort('p', { router: 'none' })),
    'MISSING_REFERENCE',
    /router none does not exist/,
  ],
  [
    'a port needs its peer',
    (draft) => draft.put('port', bridgePort('p', { peer: 'none' })),
    'MISSING_REFERENCE',
    /peer: port none does not exist/,
  ],
  [
    'a route needs its router',
    (draft) => draft.put('route', route('r', { router: 'none' })),
    'MISSING_REFERENCE',
    /router none does not exist/,
  ],
  [
    'a route needs its port',
    (draft) => draft.put('route', route('r', { port: 'none' })),
    'MISSING_REFERENCE',
    /port none does not exist/,
  ],
  [
    'a binding needs its port',
    (draft) => draft.put('binding', { id: 'none', host: 'h1', interface: 'eth9' }),
    'MISSING_REFERENCE',
    /port none does not exist/,
  ],
  [
    'a binding needs its host',
    (draft) => draft.put('binding', { id: 'web', host: 'none', interface: 'eth9' }),
    'MISSING_REFERENCE',
    /host none does not exist/,
  ],
  [
    'an address needs its pool',
    (draft) =>
      draft.put('address', { id: 'p_10.1.0.5', pool: 'p', address: '10.1.0.5', gateway: false }),
    'MISSING_REFERENCE',
    /pool p does not exist/,
  ],
  [
    'a network needs its bridge',
    (draft) => draft.put('network', network('n', { bridge: 'none' })),
    'MISSING_REFERENCE',
    /bridge none does not exist/,
  ],
  [
    'a network needs its router port',
    (draft) => draft.put('network', network('n', { routerPort: 'none' })),
    'MISSING_REFERENCE',
    /routerPort: port none does not exist/,
  ],
  [
    'an endpoint needs its network',
    (draft) => draft.put('endpoint', endpoint('e', { network: 'none' })),
    'MISSING_REFERENCE',
    /network none does not exist/,
  ],
  [
    'an uplink needs its port',
    (draft) => draft.put('uplink', { ...uplink, id: 'none' }),
    'MISSING_REFERENCE',
    /port none does not exist/,
  ],
]

const inUse: readonly Refusal[] = [
  [
    'a bridge with ports cannot be deleted',
    (draft) => draft.delete('bridge', 'br'),
    'IN_USE',
    /^bridge br is in use by (port|network) \w+; delete or change that object first/,
  ],
  [
    'a router with ports cannot be deleted',
    (draft) => draft.delete('router', 'ro'),
    'IN_USE',
    /router ro is in use/,
  ],
  [
    'a linked port cannot be deleted',
    (draft) => {
      draft.delete('network', 'net')
      draft.delete('endpoint', 'web')
      draft.delete('port', 'gw')
    },
    'IN_USE',
    /port gw is in use by port up/,
  ],
  [
    'a bound port cannot be deleted',
    (draft) => draft.delete('port', 'web'),
    'IN_USE',
    /port web is in use by binding web/,
  ],
  [
    "a container's port cannot be deleted",
    (draft) => {
      draft.delete('binding', 'web')
      draft.delete('port', 'web')
    },
    'IN_USE',
    /port web is in use by endpoint web; stop its container/,
  ],
  [
    "a running container's binding cannot be deleted",
    (draft) => {
      draft.put('endpoint', endpoint('web', { interface: 'mn00000000001' }))
      draft.delete('binding', 'web')
    },
    'IN_USE',
    /binding web is in use by endpoint web; stop its container/,
  ],
  [
    "a network's link to its router cannot be removed",
    (draft) => {
      draft.delete('port', 'up')
      draft.put('port', routerPort('gw'))
    },
    'IN_USE',
    /port up is in use by network net, which connects to its router through it/,
  ],
  [
    'a host with bindings cannot be deleted',
    (draft) => draft.delete('host', 'h1'),
    'IN_USE',
    /host h1 is in use/,
  ],
  [
    'a network with endpoints cannot be deleted',
    (draft) => draft.delete('network', 'net'),
    'IN_USE',
    /network net is in use by endpoint web/,
  ],
]

const taken: readonly Refusal[] = [
  [
    'router names are unique',
    (draft) => draft.put('router', { id: 'r2', name: 'main', adminUp: true }),
    'CONFLICT',
    /name main is already in use; choose another name \(used by router ro\)/,
  ],
  [
    'bridge names are unique',
    (draft) => draft.put('bridge', { id: 'b2', name: 'red', adminUp: true }),
    'CONFLICT',
    /name red is already in use/,
  ],
  [
    'an interface of a host is bound once',
    (draft) => {
      draft.put('port', bridgePort('p'))
      draft.put('binding', { id: 'p', host: 'h1', interface: 'mn00000000001' })
    },
    'CONFLICT',
    /interface mn00000000001 of host h1 is in use; .* \(used by binding web\)/,
  ],
  [
    'a MAC address is on one port of a bridge',
    (draft) =>
      draft.put('port', bridgePort('p', { stations: [{ ...station(11), mac: station(10).mac }] })),
    'CONFLICT',
    /02:00:00:00:00:0a is already in use on bridge br; .* \(used by port web\)/,
  ],
  [
    'a static IP address is unique on a bridge',
    (draft) =>
      draft.put(
        'port',
        bridgePort('p', { stations: [{ ...station(11), addresses: ['10.1.0.10'] }] }),
      ),
    'CONFLICT',
    /10\.1\.0\.10 is already in use on bridge br/,
  ],
  [
    'IPv6 addresses are compared in canonical form',
    (draft) => {
      const mac = (number: number) => station(number).mac
      const one = { mac: mac(20), addresses: [], addresses6: ['fd00::5'] }
      const two = { mac: mac(21), addresses: [], addresses6: ['FD00:0:0::0005'] }
      draft.put('port', bridgePort('p1', { stations: [one] }))
      draft.put('port', bridgePort('p2', { stations: [two] }))
    },
    'CONFLICT',
    /fd00::5 is already in use on bridge br/,
  ],
  [
    'a static entry cannot have the address of a router on its bridge',
    (draft) =>
      draft.put(
        'port',
        bridgePort('p', { stations: [{ ...station(11), addresses: ['10.1.0.1'] }] }),
      ),
    'CONFLICT',
    /10\.1\.0\.1 belongs to router port gw/,
  ],
  [
    'a router cannot have the MAC address of a static entry on its bridge',
    (draft) => draft.put('port', routerPort('gw', { peer: 'up', mac: station(10).mac })),
    'CONFLICT',
    /port web of bridge br already has 02:00:00:00:00:0a/,
  ],
  [
    "the subnets of a router's ports cannot overlap",
    (draft) => draft.put('port', routerPort('p', { addresses: ['10.1.0.129/25'] })),
    'CONFLICT',
    /10\.1\.0\.129\/25 overlaps with 10\.1\.0\.1\/24 of port gw on router ro/,
  ],
]

testRefusals([...missing, ...inUse, ...taken])
