/** Validation of one changed object against the objects that it references. */

import { TopologyError } from '../error.ts'
import type { Binding, Network, TraceRequest, Uplink } from '../model.ts'
import { referenceMark } from '../references.ts'
import type { Indexed } from '../store/objects.ts'
import type { Change, Entry } from '../store/store.ts'
import { checkPoolMember, checkVip } from './balance.ts'
import { checkBgpNetwork, checkBgpPeer } from './bgp.ts'
import { checkDhcpHost, checkDhcpSubnet } from './dhcp.ts'
import { checkTunnelZone, checkZoneMember } from './host.ts'
import { checkMirror } from './mirror.ts'
import { checkCondition, checkRule } from './policy.ts'
import { checkAddress, checkPool } from './pool.ts'
import { checkPort, selectsBgpHost } from './port.ts'
import { checkRoute, routerPortOf } from './route.ts'
import { checkVtep, checkVtepPort } from './vtep.ts'

/** Runs the checks for an object's kind. @throws TopologyError */
export function checkObject({ kind, value }: Entry, outcome: Indexed): void {
  switch (kind) {
    case 'host':
    case 'removedHost':
    case 'recovery':
    case 'bridge':
    case 'router':
    case 'endpoint':
    case 'dockerName':
    case 'poolClaim':
    case 'chain':
    case 'portGroup':
    case 'addressGroup':
    case 'groupedAddress':
    case 'qosPolicy':
    case 'hostAlive':
    case 'hostFormat':
    case 'portActive':
    case 'learnedMac':
    case 'learnedNeighbor':
    case 'learnedRoute':
    case 'loadBalancer':
    case 'balancerPool':
    case 'healthMonitor':
    case 'vtepBinding':
    case 'vtepState':
    case 'reportRequest':
    case 'hostReport':
    case 'hostQuery':
    case 'hostAnswer':
    case 'natShare':
    case 'hostKey':
    case 'neutron':
    case 'bgpDrain':
    case 'workerLease':
    case 'policyList':
    case 'unreadableObject':
      return
    case 'vtep':
      checkVtep(value, outcome)
      break
    case 'vtepPort':
      checkVtepPort(value, outcome)
      break
    case 'vip':
      checkVip(value, outcome)
      break
    case 'bgpPeer':
      checkBgpPeer(value, outcome)
      break
    case 'bgpNetwork':
      checkBgpNetwork(value)
      break
    case 'poolMember':
      checkPoolMember(value)
      break
    case 'tunnelZone':
      checkTunnelZone(value, outcome)
      break
    case 'zoneMember':
      checkZoneMember(value, outcome)
      break
    case 'dhcpSubnet':
      checkDhcpSubnet(value)
      break
    case 'dhcpHost':
      checkDhcpHost(value, outcome)
      break
    case 'traceRequest':
      checkTraceRequest(value)
      break
    case 'mirror':
      checkMirror(value)
      break
    case 'rule':
      checkRule(value)
      break
    case 'port':
      checkPort(value, outcome)
      break
    case 'route':
      checkRoute(value, outcome)
      break
    case 'binding':
      checkBinding(value, outcome)
      break
    case 'pool':
      checkPool(value)
      break
    case 'address':
      checkAddress(value, outcome)
      break
    case 'network':
      checkNetwork(value, outcome)
      break
    case 'uplink':
      checkUplink(value, outcome)
      break
  }
}

/** Returns the objects that must be validated again after a change. */
export function dependentsOf(change: Change, outcome: Indexed): Iterable<Entry> {
  const { kind, id } = change
  if (kind === 'port' || kind === 'dhcpSubnet' || kind === 'balancerPool')
    return outcome.holders(referenceMark(kind, id))
  if (kind === 'tunnelZone')
    return [...outcome.holders(referenceMark(kind, id))].filter((holder) => holder.kind === 'vtep')
  if (kind === 'pool' && change.before?.subnet !== change.value?.subnet) {
    return outcome.holders(referenceMark(kind, id))
  }
  return []
}

/** The condition is evaluated at ingress, so it cannot match fields that are known only later. */
function checkTraceRequest({ id, condition = {} }: TraceRequest): void {
  checkCondition(`traceRequest ${id}`, condition)
  const unavailable = [
    'flow',
    'dstRewritten',
    'outPorts',
    'outPortGroup',
    'icmpDataSrc',
    'icmpDataDst',
  ]
  const field = unavailable.find((name) => Object.hasOwn(condition, name))
  if (field === undefined) return
  const problem = 'is not available at ingress; match on other fields'
  throw invalid(`traceRequest ${id}: condition.${field}: ${problem}`)
}

function checkBinding(binding: Binding, outcome: Indexed): void {
  const { id } = binding
  const vtepPort = outcome.get('vtepPort', id)
  if (vtepPort !== undefined) checkVtepPort(vtepPort, outcome)
  const port = outcome.get('port', id)
  if (port?.peer === undefined || selectsBgpHost(port, binding)) return
  const bgpHint = port.kind === 'router' ? ', or omit the interface to select the BGP host' : ''
  throw invalid(`binding ${id}: the port is linked to port ${port.peer}; unlink it first${bgpHint}`)
}

function checkNetwork({ id, router, routerPort }: Network, outcome: Indexed): void {
  if (routerPort === undefined) return
  if (router !== undefined && routerPortOf(routerPort, router, outcome) !== undefined) return
  const message = `network ${id}: routerPort ${routerPort} does not belong to its router; use a port of that router`
  throw invalid(message)
}

function checkUplink({ id, router }: Uplink, outcome: Indexed): void {
  if (routerPortOf(id, router, outcome) !== undefined) return
  throw invalid(
    `uplink ${id}: port ${id} does not belong to router ${router}; use the port's router`,
  )
}

function invalid(message: string): TopologyError {
  return new TopologyError('INVALID', message)
}
