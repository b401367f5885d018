/** Parsing of an arbitrary value into a validated, frozen copy of a model object. */

import { z } from 'zod'
import { InvalidObjectError } from './error.ts'
import { type Kind, type ObjectOf, schemas } from './model.ts'
import { shared } from './shared-text.ts'

type Parsers = { readonly [K in Kind]: (value: unknown) => ObjectOf<K> }

const parsers: Parsers = {
  host: parser('host', schemas.host),
  bridge: parser('bridge', schemas.bridge),
  router: parser('router', schemas.router),
  port: parser('port', schemas.port),
  route: parser('route', schemas.route),
  binding: parser('binding', schemas.binding),
  pool: parser('pool', schemas.pool),
  poolClaim: parser('poolClaim', schemas.poolClaim),
  address: parser('address', schemas.address),
  network: parser('network', schemas.network),
  endpoint: parser('endpoint', schemas.endpoint),
  dockerName: parser('dockerName', schemas.dockerName),
  uplink: parser('uplink', schemas.uplink),
  chain: parser('chain', schemas.chain),
  rule: parser('rule', schemas.rule),
  portGroup: parser('portGroup', schemas.portGroup),
  addressGroup: parser('addressGroup', schemas.addressGroup),
  groupedAddress: parser('groupedAddress', schemas.groupedAddress),
  tunnelZone: parser('tunnelZone', schemas.tunnelZone),
  zoneMember: parser('zoneMember', schemas.zoneMember),
  hostAlive: parser('hostAlive', schemas.hostAlive),
  hostFormat: parser('hostFormat', schemas.hostFormat),
  portActive: parser('portActive', schemas.portActive),
  learnedMac: parser('learnedMac', schemas.learnedMac),
  learnedNeighbor: parser('learnedNeighbor', schemas.learnedNeighbor),
  learnedRoute: parser('learnedRoute', schemas.learnedRoute),
  dhcpSubnet: parser('dhcpSubnet', schemas.dhcpSubnet),
  dhcpHost: parser('dhcpHost', schemas.dhcpHost),
  qosPolicy: parser('qosPolicy', schemas.qosPolicy),
  traceRequest: parser('traceRequest', schemas.traceRequest),
  loadBalancer: parser('loadBalancer', schemas.loadBalancer),
  balancerPool: parser('balancerPool', schemas.balancerPool),
  poolMember: parser('poolMember', schemas.poolMember),
  vip: parser('vip', schemas.vip),
  healthMonitor: parser('healthMonitor', schemas.healthMonitor),
  mirror: parser('mirror', schemas.mirror),
  bgpPeer: parser('bgpPeer', schemas.bgpPeer),
  bgpNetwork: parser('bgpNetwork', schemas.bgpNetwork),
  vtep: parser('vtep', schemas.vtep),
  vtepBinding: parser('vtepBinding', schemas.vtepBinding),
  vtepPort: parser('vtepPort', schemas.vtepPort),
  vtepState: parser('vtepState', schemas.vtepState),
  reportRequest: parser('reportRequest', schemas.reportRequest),
  hostReport: parser('hostReport', schemas.hostReport),
  hostQuery: parser('hostQuery', schemas.hostQuery),
  hostAnswer: parser('hostAnswer', schemas.hostAnswer),
  neutron: parser('neutron', schemas.neutron),
  recovery: parser('recovery', schemas.recovery),
  hostKey: parser('hostKey', schemas.hostKey),
  removedHost: parser('removedHost', schemas.removedHost),
  bgpDrain: parser('bgpDrain', schemas.bgpDrain),
  workerLease: parser('workerLease', schemas.workerLease),
  policyList: parser('policyList', schemas.policyList),
  unreadableObject: parser('unreadableObject', schemas.unreadableObject),
  natShare: parser('natShare', schemas.natShare),
}

/** Validates `value` as an object of `kind`, and returns a frozen copy. @throws InvalidObjectError */
export function parseObject<K extends Kind>(kind: K, value: unknown): ObjectOf<K> {
  return parsers[kind](value)
}

function parser<T>(kind: Kind, schema: z.ZodType<T>): (value: unknown) => T {
  // A compiled schema is several times faster. It is compiled on first use, because most programs use few
  // kinds.
  let compiled: z.ZodType<T> | undefined
  return (value) => {
    compiled ??= z.compile(schema)
    const result = compiled.safeParse(value)
    if (result.success) return freezeDeep(result.data)
    const [issue] = result.error.issues
    const field = issue?.path.join('.') || 'object'
    throw new InvalidObjectError(kind, field, issue?.message ?? 'invalid value', {
      cause: result.error,
    })
  }
}

/** Freezes the copy that a schema has made, and shares its strings. */
function freezeDeep<T>(value: T): T {
  if (typeof value !== 'object' || value === null || Object.isFrozen(value)) return value
  for (const name in value) {
    const part = value[name]
    if (typeof part === 'string') Reflect.set(value, name, shared(part))
    else freezeDeep(part)
  }
  return Object.freeze(value)
}
