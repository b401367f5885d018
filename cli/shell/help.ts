/** The help texts of `midonet cli`. */

import { valueAt } from '../../values/lookup.ts'
import { catalog, childrenOf } from '../resource/catalog.ts'
import type { Collection } from '../resource/collection.ts'
import { verbWords } from './parse.ts'

/** Returns the help for the object type in `words`, or the overview. */
export function helpText(words: readonly string[]): readonly string[] {
  const [name] = words
  const found = catalog.filter((resource) => resource.name === name && resource.isView !== true)
  if (found.length === 0) return overview
  const about = found.flatMap(({ parent, attributes }) => [
    `${parent === undefined ? '' : `${parent} ${parent.toUpperCase()} `}add ${name}`,
    ...attributes
      .filter(({ synonym }) => synonym !== true)
      .map(({ name: attribute, readOnly, usage, values, refers }) => {
        const meaning =
          readOnly === true
            ? 'read only'
            : (usage ?? values?.join('|') ?? refers?.toUpperCase() ?? 'VALUE')
        return `    ${attribute} ${meaning}`
      }),
  ])
  return [...about, ...(valueAt(notes, name) ?? [])]
}

/** The remarks and examples that follow the attributes of a type. */
const notes: ReadonlyMap<string, readonly string[]> = new Map([
  [
    'rule',
    [
      'A new rule is inserted first. Use pos N to choose another position.',
      'To delete a rule: chain CHAIN delete rule pos N',
    ],
  ],
  [
    'vip',
    [
      'To publish a load balancer on port 8080 of the hosts:',
      '    load-balancer LB pool POOL add vip address 203.0.113.7 protocol-port 80 publish 8080',
    ],
  ],
])

/** The description of each top-level collection. */
const objectTypes: Readonly<Record<string, string>> = {
  router: 'Virtual router',
  bridge: 'Virtual switch',
  port: 'Port of a router or a bridge',
  chain: 'Ordered list of filter and NAT rules',
  'port-group': 'Set of ports that rules can match',
  'ip-address-group': 'Set of IP addresses that rules can match',
  'qos-policy': 'Bandwidth limit and DSCP mark',
  tracerequest: 'Request to record the path of matching packets',
  'load-balancer': 'Layer 4 load balancer of a router',
  'health-monitor': 'TCP health check for pool members',
  mirror: 'Port mirror',
  host: 'Host that runs an agent',
  'tunnel-zone': 'Set of hosts that are connected by tunnels',
  vtep: 'Hardware VXLAN switch',
  network: 'Docker or CNI network (read-only)',
  endpoint: 'Container interface (read-only)',
  uplink: 'Link between a router and a host (read-only)',
  'address-pool': 'IPAM pool (read-only)',
  address: 'Allocated IP address (read-only)',
}

function describeType({ name }: Collection): string {
  const children = childrenOf(name).map((child) => child.name)
  const line = `  ${name.padEnd(18)}${objectTypes[name] ?? ''}`
  return children.length === 0 ? line : `${line}\n${' '.repeat(22)}contains: ${children.join(', ')}`
}

/** The command syntax, the object types and examples. Both `help` and `--help` print it. */
export const overview: readonly string[] = [
  'Commands:',
  '  VERB TYPE [OBJECT] [ATTRIBUTE VALUE …]',
  '  TYPE OBJECT VERB [TYPE] [ATTRIBUTE VALUE …]',
  '',
  `  VERB is ${verbWords.join(', ')}, or a prefix.`,
  '  OBJECT is a name, an id, a unique id prefix, or an alias such as router0:port2.',
  '  Use "help TYPE" to list the attributes of a type, and "exit" to quit.',
  '',
  'Object types:',
  ...childrenOf(undefined).map(describeType),
  '',
  '  The security group NAME consists of the chains NAME (ingress) and NAME-out',
  '  (egress), and the ip-address-group NAME, which contains its members.',
  '',
  'Examples:',
  '  router create name shop',
  '  router shop add port address 10.1.0.1 net 10.1.0.0/24',
  '  bridge create name front',
  '  bridge front add port',
  '  router shop port port0 set peer bridge0:port0',
  '  chain create name db',
  '  chain db add rule proto tcp dst-port 5432 src 10.1.0.0/24 type accept',
  '  list router',
]
