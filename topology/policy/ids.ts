/**
 * The ids of the objects that network policies generate (driver/model/policy/policy.ts), and the mapping from a rule
 * to its entry. Containers with equal lists share their chains.
 */

import { hash } from 'node:crypto'
import type { Network } from '../model.ts'
import { referenceMark } from '../references.ts'
import type { Reader } from '../store/store.ts'
import { type Direction, formatEntry, parseEntry } from './entry.ts'
import { policyInForce } from './in-force.ts'
import { storedListOf } from './stored.ts'

const prefix = 'policy:'

function digest(value: unknown): string {
  return hash('sha256', JSON.stringify(value)).slice(0, 32)
}

/** Returns whether a policy has generated a chain, rule or address group. */
export function isOfPolicy(id: string): boolean {
  return id.startsWith(prefix)
}

/** Returns whether a chain is that of an ingress list. */
export function isIngressChain(id: string): boolean {
  return id.startsWith(`${prefix}ingress:`)
}

/**
 * The source MAC address of a hairpinned request that an ingress list has accepted at the load balancer
 * (simulator/balancer/balancer-policy.ts). It is the derived address of 0.0.0.1, which no container has.
 */
export const admittedMac = '02:6d:00:00:00:01'

/** Returns the id of the chain of a list. `content` is everything that determines its rules. */
export function listChainId(direction: Direction, content: unknown): string {
  return `${prefix}${direction}:${digest(content)}`
}

/** The id of the chain for a direction without a list. It only tracks connections, so that their replies pass. */
export const openChainId = `${prefix}open`

/** Returns the id of a rule in the chain of a list. `entry` is the index of the entry that the rule implements. */
export function listRuleId(chain: string, position: number, entry: number | undefined): string {
  return `${chain}-${position}${entry === undefined ? '' : `-entry-${entry}`}`
}

/**
 * Returns the id of the group of a DNS entry's name. It is empty in the store: each port has its own members,
 * which are the addresses that its container has looked up.
 */
export function dnsGroupId(name: string): string {
  return `${prefix}dns:${digest(name)}`
}

/** Returns the id of the group of the containers with a name. `networkName` is that of a `NAME@NETWORK` entry. */
export function peerGroupId(
  { bridge, router }: Pick<Network, 'bridge' | 'router'>,
  name: string,
  networkName: string | undefined,
): string {
  const scope = networkName === undefined ? [bridge] : [router ?? bridge, networkName.toLowerCase()]
  return `${prefix}peer:${digest([...scope, name.toLowerCase()])}`
}

/** Returns the id of the group of the running containers that have left a peer group because they were renamed. */
export function renamedGroupId(peerGroup: string): string {
  return `${peerGroup}-renamed`
}

/** Returns the id of the group of a host's own addresses. */
export function hostGroupId(host: string): string {
  return `${prefix}host:${digest(host)}`
}

/** Returns the id of the chain that accepts the peers that count as `internet` on a host. */
export function internetChainId(host: string, direction: Direction): string {
  return `${prefix}internet-${direction}:${digest(host)}`
}

/** The list behind a rule. */
export interface RuleOrigin {
  readonly direction: Direction
  /** The entries in force. */
  readonly list: readonly string[]
  /** The entry that the rule implements. It is undefined for the other rules, such as the final deny. */
  readonly entry: string | undefined
  /** The name of the stored list from which the entry comes. */
  readonly storedList?: string
}

/**
 * Returns the origin of a rule in the chain of a list, or undefined for any other rule. `name` is the one that has
 * matched, if the rule has several DNS names.
 */
export function originOfRule(reader: Reader, rule: string, name?: string): RuleOrigin | undefined {
  const [, chain, side, entry] =
    /^(policy:(ingress|egress):[0-9a-f]+)-\d+(?:-entry-(\d+))?$/.exec(rule) ?? []
  if (chain === undefined) return undefined
  const direction = side === 'ingress' ? 'ingress' : 'egress'
  for (const { kind, id } of reader.holders(referenceMark('chain', chain))) {
    const endpoint = kind === 'port' ? reader.get('endpoint', id) : undefined
    const list = policyInForce(reader, endpoint)?.[direction]
    if (endpoint === undefined || list === undefined) continue
    const first = list[Number(entry)]
    const text =
      first && name
        ? formatEntry({ ...parseEntry(first, direction), peer: { kind: 'dns', name } })
        : first
    const storedList = text && storedListOf(reader, endpoint, direction)(text)
    return { direction, list, entry: text, ...(storedList && { storedList }) }
  }
  return undefined
}
