/** The index keys (marks) of an object: the objects that it references and the values that it claims exclusively. */

import { canonicalAddress, isIpv6, subnetOf } from './cidr.ts'
import { isOfService } from './generated.ts'
import type {
  BridgePort,
  Condition,
  Endpoint,
  Kind,
  LoadBalancer,
  PoolMember,
  RouterPort,
  Rule,
  Vip,
  Vtep,
  VtepBinding,
} from './model.ts'
import { directions } from './policy/entry.ts'
import { referencesIn } from './policy/list.ts'
import type { Entry } from './store/store.ts'
import { subnetMarks } from './subnet-marks.ts'

/** A field that references another object. */
export interface Reference {
  readonly field: string
  readonly kind: Kind
  readonly id: string
}

/** A value that must be unique. `problem` is the error message for a conflict. */
export interface Claim {
  readonly mark: string
  readonly problem: string
}

/** Returns the mark of all objects that reference object `id` of `kind`. */
export function referenceMark(kind: Kind, id: string): string {
  return `reference ${kind}/${id}`
}

/** Returns the mark of the bridge port that has a static entry for a MAC or IP address. */
export function staticEntryMark(bridge: string, macOrAddress: string): string {
  return `station ${bridge} ${macOrAddress}`
}

/** Returns the mark of the router ports that have a MAC or IP address, on any link. */
export function routerPortMark(macOrAddress: string): string {
  return `router port ${macOrAddress}`
}

/** Returns the mark of the object that uses an interface of a host. */
export function interfaceMark(host: string, name: string): string {
  return `interface ${host} ${name}`
}

/** Returns the mark of the port that has a tunnel key. */
export function tunnelKeyMark(key: number): string {
  return `tunnel key ${key}`
}

/** Returns the mark of the object of a kind that has a name. */
export function nameMark(kind: Kind, name: string): string {
  return `name ${kind} ${name}`
}

/** Returns the mark of a host's endpoints that publish a host port, or any port if `hostPort` is undefined. */
export function publisherMark(host: string, hostPort?: number): string {
  return `publisher ${host} ${hostPort ?? ''}`
}

/** Returns the mark of the endpoints in one network namespace, or undefined if the endpoint is in none. */
export function namespaceMark({ host, sandbox, cni }: Endpoint): string | undefined {
  const namespace = sandbox ?? cni?.netns
  return namespace === undefined ? undefined : `namespace ${host} ${namespace}`
}

/** Returns the mark of the endpoints in a security group, or of those that have an address. */
export function memberMark(group: string, address = ''): string {
  return `member ${address} ${group}`
}

/** Returns the mark of the networks on a bridge or a router. Unlike `referenceMark`, it does not include ports. */
export function deviceMark(kind: 'bridge' | 'router', id: string): string {
  return `networks ${kind}/${id}`
}

/** Returns the mark of the pools that the VIP label has created on a bridge. */
export function labelPoolMark(bridge: string): string {
  return `label pool ${bridge}`
}

/** Returns the mark of the pool members whose container has an endpoint. */
export function servedMark(endpoint: string): string {
  return `served by ${endpoint}`
}

/** Returns the mark of the manual VIPs and members that have an address, unless a running container's endpoint has. */
export function reservedMark(address: string): string {
  return `reserved ${canonicalAddress(address)}`
}

/** Returns the mark of a network's endpoints that have a policy. */
export function policyMark(network: string): string {
  return `policy ${network}`
}

/** Returns the mark of the shares of a zone's source ports, or of the reserves if `zone` is undefined. */
export function natZoneMark(zone: string | undefined): string {
  return `nat zone ${zone ?? ''}`
}

/** Returns all index keys of an object, possibly with duplicates. */
export function marksOf(entry: Entry): readonly string[] {
  const marks: string[] = []
  for (const { kind, id } of referencesOf(entry)) marks.push(referenceMark(kind, id))
  for (const { mark } of claimsOf(entry)) marks.push(mark)
  for (const mark of plainMarksOf(entry)) marks.push(mark)
  return marks
}

/** Returns the references of an object. Their targets must exist. */
export function referencesOf({ kind, id, value }: Entry): readonly Reference[] {
  switch (kind) {
    case 'host':
    case 'removedHost':
    case 'recovery':
    case 'pool':
    case 'chain':
    case 'portGroup':
    case 'addressGroup':
    case 'qosPolicy':
    case 'tunnelZone':
    case 'healthMonitor':
    case 'policyList':
    case 'unreadableObject':
    // The following kinds must not prevent the deletion of the objects that they refer to.
    case 'dockerName':
    case 'poolClaim':
    case 'natShare':
    case 'neutron':
    case 'bgpDrain':
    case 'workerLease':
      return []
    case 'loadBalancer':
      return optional('router', 'router', value.router)
    case 'balancerPool':
      return [
        named('loadBalancer', 'loadBalancer', value.loadBalancer),
        ...optional('healthMonitor', 'healthMonitor', value.healthMonitor),
      ]
    case 'bgpPeer':
    case 'bgpNetwork':
      return [named('router', 'router', value.router)]
    case 'poolMember':
      return [
        named('pool', 'balancerPool', value.pool),
        ...optional('copyOf', 'poolMember', value.copyOf),
      ]
    case 'vip':
      return [
        named('loadBalancer', 'loadBalancer', value.loadBalancer),
        named('pool', 'balancerPool', value.pool),
      ]
    case 'zoneMember':
      return [named('zone', 'tunnelZone', value.zone), named('host', 'host', value.host)]
    case 'vtep':
      return [named('zone', 'tunnelZone', value.zone)]
    case 'vtepBinding':
      return [named('vtep', 'vtep', value.vtep), named('bridge', 'bridge', value.bridge)]
    case 'vtepPort':
      return [named('id', 'port', id), named('vtep', 'vtep', value.vtep)]
    case 'vtepState':
      return [named('id', 'vtep', id), named('host', 'host', value.host)]
    case 'groupedAddress':
      return [named('group', 'addressGroup', value.group)]
    case 'hostKey':
    case 'hostAlive':
    case 'hostFormat':
    case 'reportRequest':
    case 'hostReport':
      return [named('id', 'host', id)]
    case 'hostQuery':
    case 'hostAnswer':
      return [named('host', 'host', value.host)]
    case 'portActive':
      return [named('id', 'port', id), named('host', 'host', value.host)]
    case 'learnedMac':
      return [named('bridge', 'bridge', value.bridge), ...learnedReferences(value)]
    case 'learnedNeighbor':
    case 'learnedRoute':
      return [named('router', 'router', value.router), ...learnedReferences(value)]
    case 'bridge':
      return [...filterReferences(value), ...optional('qosPolicy', 'qosPolicy', value.qosPolicy)]
    case 'router':
      return filterReferences(value)
    case 'dhcpSubnet':
      return [{ field: 'bridge', kind: 'bridge', id: value.bridge }]
    case 'dhcpHost':
      return [{ field: 'subnet', kind: 'dhcpSubnet', id: value.subnet }]
    case 'traceRequest':
      return [
        { field: 'device', kind: value.device.kind, id: value.device.id },
        ...conditionReferences(value.condition),
      ]
    case 'mirror':
      return [
        ...(value.device ? [named('device', value.device.kind, value.device.id)] : []),
        named('toPort', 'port', value.toPort),
        ...(value.conditions ?? []).flatMap((condition) => conditionReferences(condition)),
      ]
    case 'rule':
      return ruleReferences(value)
    case 'port':
      return [
        ...filterReferences(value),
        ...many('portGroups', 'portGroup', value.portGroups),
        ...optional('qosPolicy', 'qosPolicy', value.qosPolicy),
        value.kind === 'bridge'
          ? { field: 'bridge', kind: 'bridge', id: value.bridge }
          : { field: 'router', kind: 'router', id: value.router },
        ...optional('peer', 'port', value.peer),
      ]
    case 'route':
      return [
        { field: 'router', kind: 'router', id: value.router },
        ...optional('port', 'port', value.port),
      ]
    case 'binding':
      return [
        { field: 'id', kind: 'port', id },
        { field: 'host', kind: 'host', id: value.host },
      ]
    case 'address':
      return [{ field: 'pool', kind: 'pool', id: value.pool }]
    case 'network':
      return [
        { field: 'bridge', kind: 'bridge', id: value.bridge },
        ...optional('router', 'router', value.router),
        ...optional('provider', 'router', value.provider),
        ...optional('routerPort', 'port', value.routerPort),
      ]
    case 'endpoint':
      return [
        { field: 'network', kind: 'network', id: value.network },
        { field: 'host', kind: 'host', id: value.host },
        ...listReferences(value),
      ]
    case 'uplink':
      return [
        { field: 'id', kind: 'port', id },
        { field: 'router', kind: 'router', id: value.router },
        { field: 'host', kind: 'host', id: value.host },
      ]
  }
}

/** Returns the values that an object claims exclusively. */
export function claimsOf({ kind, value }: Entry): readonly Claim[] {
  switch (kind) {
    case 'loadBalancer':
      return [...nameClaims(kind, value.name), ...routerClaims(value)]
    case 'vip':
      return [...nameClaims(kind, value.name), listenClaim(value)]
    case 'bgpPeer': {
      const problem = `router ${value.router} already has peer ${value.address}; change the existing peer`
      return [{ mark: `bgp peer ${value.router} ${canonicalAddress(value.address)}`, problem }]
    }
    case 'bgpNetwork': {
      const problem = `router ${value.router} advertises ${value.prefix} already`
      return [{ mark: `bgp network ${value.router} ${subnetOf(value.prefix)}`, problem }]
    }
    case 'poolMember':
      // The endpoint of a generated member is unique already.
      return (value.container ?? !value.endpoint) ? [serverClaim(value)] : []
    case 'balancerPool':
    case 'healthMonitor':
    case 'bridge':
    case 'router':
    case 'chain':
    case 'portGroup':
    case 'addressGroup':
    case 'qosPolicy':
    case 'traceRequest':
    case 'mirror':
    case 'tunnelZone':
      return nameClaims(kind, value.name)
    case 'binding':
      return [...interfaceClaims(value), ...keyClaims(value)]
    case 'vtep':
      return [...nameClaims(kind, value.name), managementClaim(value)]
    case 'vtepBinding':
      return [vlanClaim(value)]
    case 'vtepPort':
      return keyClaims(value)
    case 'uplink':
      return interfaceClaims(value)
    case 'zoneMember':
      return [
        {
          mark: `zone address ${value.zone} ${canonicalAddress(value.address)}`,
          problem: `address ${value.address} belongs to another host in zone ${value.zone}; use a unique address`,
        },
      ]
    case 'hostKey':
      return [value.publicKey, value.address].map((unique) => ({
        mark: `host key ${unique}`,
        problem: `${unique} belongs to the WireGuard interface of another host; run midonet status on both`,
      }))
    case 'port':
      return value.kind === 'bridge' ? staticEntryClaims(value) : []
    case 'rule': {
      const problem = `position ${value.position} of chain ${value.chain} is already in use; choose another position`
      return [{ mark: `rule ${value.chain} ${value.position}`, problem }]
    }
    case 'dhcpHost':
      return [value.mac, canonicalAddress(value.address)].map((unique) => ({
        mark: `dhcp ${value.subnet} ${unique}`,
        problem: `${unique} is already in use in dhcpSubnet ${value.subnet}; choose another value`,
      }))
    case 'host':
    case 'removedHost':
    case 'recovery':
    case 'hostAlive':
    case 'hostFormat':
    case 'groupedAddress':
    case 'portActive':
    case 'learnedMac':
    case 'learnedNeighbor':
    case 'learnedRoute':
    case 'route':
    case 'pool':
    case 'poolClaim':
    case 'address':
    case 'network':
    case 'endpoint':
    case 'dockerName':
    case 'dhcpSubnet':
    case 'vtepState':
    case 'reportRequest':
    case 'hostReport':
    case 'hostQuery':
    case 'hostAnswer':
    case 'policyList':
    case 'unreadableObject':
    case 'natShare':
    case 'neutron':
    case 'bgpDrain':
    case 'workerLease':
      return []
  }
}

function nameClaims(kind: Kind, name: string | undefined): readonly Claim[] {
  if (name === undefined) return []
  const problem = `the name ${name} is already in use; choose another name`
  return [{ mark: nameMark(kind, name), problem }]
}

function interfaceClaims(bound: { host: string; interface: string }): readonly Claim[] {
  const mark = interfaceMark(bound.host, bound.interface)
  const problem = `interface ${bound.interface} of host ${bound.host} is in use; remove its binding first`
  return [{ mark, problem }]
}

function managementClaim({ managementIp }: Vtep): Claim {
  const problem = `the switch at ${managementIp} already exists; use the existing switch`
  return { mark: `vtep ${managementIp}`, problem }
}

function vlanClaim({ vtep, physicalPort, vlan }: VtepBinding): Claim {
  const problem = `VLAN ${vlan} of port ${physicalPort} is already bound; delete that binding first`
  return { mark: `vtep vlan ${vtep} ${vlan} ${physicalPort}`, problem }
}

function keyClaims({ tunnelKey }: { tunnelKey?: number | undefined }): readonly Claim[] {
  if (tunnelKey === undefined) return []
  const problem = `tunnel key ${tunnelKey} belongs to another port; omit it to allocate a free key`
  return [{ mark: tunnelKeyMark(tunnelKey), problem }]
}

/** Returns the MAC and IP addresses of a bridge port's static entries. */
export function staticAddressesOf({ stations }: BridgePort): readonly string[] {
  const names: string[] = []
  for (const { mac, addresses, addresses6 } of stations ?? []) {
    names.push(mac, ...addresses)
    for (const address of addresses6 ?? []) names.push(canonicalAddress(address))
  }
  return names
}

/** Returns the addresses of a router port, without prefix lengths. */
export function routerAddressesOf({ addresses, addresses6 }: RouterPort): readonly string[] {
  return [...addresses, ...(addresses6 ?? [])].map((cidr) =>
    canonicalAddress(cidr.slice(0, cidr.indexOf('/'))),
  )
}

function plainMarksOf({ kind, value }: Entry): readonly string[] {
  if (kind === 'pool') return subnetMarks(kind, value.subnet)
  if (kind === 'natShare') return [natZoneMark(value.zone)]
  if (kind === 'balancerPool') return value.label ? [labelPoolMark(value.label.bridge)] : []
  if (kind === 'poolMember' && value.endpoint) return [servedMark(value.endpoint)]
  if (kind === 'poolMember' || kind === 'vip')
    return isOfService(value.pool) ? [] : [reservedMark(value.address)]
  if (kind === 'network')
    return [
      ...[...value.subnets, ...value.subnets6].flatMap(({ subnet }) => subnetMarks(kind, subnet)),
      deviceMark('bridge', value.bridge),
      ...(value.router === undefined ? [] : [deviceMark('router', value.router)]),
    ]
  if (kind === 'route')
    return value.gateway === undefined || value.dst.endsWith('/0')
      ? []
      : subnetMarks(kind, value.dst)
  // An endpoint may lack these objects after a failure, but they must not be deleted while it exists.
  if (kind === 'endpoint')
    return [
      referenceMark('port', value.id),
      ...(value.interface === undefined ? [] : [referenceMark('binding', value.id)]),
      ...[namespaceMark(value)].filter((mark) => mark !== undefined),
      ...publisherMarks(value),
      ...memberMarks(value),
      ...(value.policy === undefined ? [] : [policyMark(value.network)]),
    ]
  if (kind !== 'port' || value.kind !== 'router') return []
  return [value.mac, ...routerAddressesOf(value)].map(routerPortMark)
}

function memberMarks({ securityGroups = [], address, address6 }: Endpoint): readonly string[] {
  const addresses = ['', ...[address, address6].flatMap((cidr) => cidr?.split('/')[0] ?? [])]
  return securityGroups.flatMap((group) => addresses.map((address) => memberMark(group, address)))
}

function publisherMarks({ host, publications }: Endpoint): readonly string[] {
  if (publications.length === 0) return []
  return [publisherMark(host), ...publications.map(({ hostPort }) => publisherMark(host, hostPort))]
}

function staticEntryClaims(port: BridgePort): readonly Claim[] {
  return staticAddressesOf(port).map((name) => ({
    mark: staticEntryMark(port.bridge, name),
    problem: `${name} is already in use on bridge ${port.bridge}; choose another value`,
  }))
}

function listReferences({ writtenPolicy }: Endpoint): readonly Reference[] {
  if (writtenPolicy === undefined) return []
  return directions.flatMap((direction) =>
    referencesIn(writtenPolicy[direction]).map((id) =>
      named(`writtenPolicy.${direction}`, 'policyList', id),
    ),
  )
}

function learnedReferences(learned: { port: string; host: string }): readonly Reference[] {
  return [named('port', 'port', learned.port), named('host', 'host', learned.host)]
}

function named(field: string, kind: Kind, id: string): Reference {
  return { field, kind, id }
}

function optional(field: string, kind: Kind, id: string | undefined): readonly Reference[] {
  return id === undefined ? [] : [{ field, kind, id }]
}

function many(field: string, kind: Kind, ids: readonly string[] = []): readonly Reference[] {
  return ids.map((id, at) => ({ field: `${field}.${at}`, kind, id }))
}

function filterReferences(device: {
  readonly inboundChain?: string | undefined
  readonly outboundChain?: string | undefined
}): readonly Reference[] {
  return [
    ...optional('inboundChain', 'chain', device.inboundChain),
    ...optional('outboundChain', 'chain', device.outboundChain),
  ]
}

function ruleReferences({ chain, condition, action }: Rule): readonly Reference[] {
  return [
    { field: 'chain', kind: 'chain', id: chain },
    ...optional('action.chain', 'chain', action.kind === 'jump' ? action.chain : undefined),
    ...optional('action.port', 'port', action.kind === 'redirect' ? action.port : undefined),
    ...conditionReferences(condition),
  ]
}

function conditionReferences(condition: Condition = {}): readonly Reference[] {
  const { traversed } = condition
  return [
    ...many('condition.inPorts.is', 'port', condition.inPorts?.is),
    ...many('condition.outPorts.is', 'port', condition.outPorts?.is),
    ...optional('condition.portGroup', 'portGroup', condition.portGroup?.is),
    ...optional('condition.inPortGroup', 'portGroup', condition.inPortGroup?.is),
    ...optional('condition.outPortGroup', 'portGroup', condition.outPortGroup?.is),
    ...optional('condition.srcGroup', 'addressGroup', condition.srcGroup?.is),
    ...optional('condition.dstGroup', 'addressGroup', condition.dstGroup?.is),
    ...(traversed === undefined
      ? []
      : optional('condition.traversed', traversed.is.kind, traversed.is.id)),
  ]
}

/** Returns the claim that limits a router to one load balancer. */
export function routerClaims({ router }: LoadBalancer): readonly Claim[] {
  if (router === undefined) return []
  const problem = `router ${router} already has a load balancer; use the existing load balancer`
  return [{ mark: `load balancer ${router}`, problem }]
}

/** Returns a VIP's claim on its address, protocol and port. */
export function listenClaim({ loadBalancer, address, protocol, port }: Vip): Claim {
  const where = `${protocol} ${canonicalAddress(address)}:${port}`
  const problem = `${where} is already in use on loadBalancer ${loadBalancer}; choose another port`
  return { mark: `vip ${loadBalancer} ${where}`, problem }
}

/** Returns the claim that prevents a server from being in a pool twice. */
export function serverClaim({ pool, address, port, container, project }: PoolMember): Claim {
  const name = container && (project ? `${project}/${container}` : container)
  const family = isIpv6(address) ? ' (IPv6)' : ''
  const where = name ? `${name}:${port}${family}` : `${canonicalAddress(address)}:${port}`
  return {
    mark: `member ${pool} ${where}`,
    problem: `${where} is already in pool ${pool}; use the existing member`,
  }
}
