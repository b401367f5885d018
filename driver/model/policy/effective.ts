/** The policy that an endpoint gets from its own options and the defaults, and the checks that it must pass. */
import { policyOptionNames, requirePolicyKey } from '../../../names/option-names.ts'
import type { Endpoint, Network } from '../../../topology/model.ts'
import { type Direction, directions, EntryError } from '../../../topology/policy/entry.ts'
import {
  hasLists,
  isReference,
  type Policy,
  type WrittenPolicy,
} from '../../../topology/policy/list.ts'
import { expandList, type ListReader } from '../../../topology/policy/stored.ts'
import { DriverError } from '../../error.ts'
import { readFlag, readPolicy } from './options.ts'

/** The setting that gives a host a default egress list. */
export const defaultEgressSetting = 'MIDONET_DEFAULT_EGRESS'

/** The options and the host's default from which an endpoint gets its policy. */
export interface PolicySources {
  /** The policy options that override those of the network. */
  readonly policy?: Policy | undefined
  readonly securityGroups: readonly string[]
  /** The host's default egress list. */
  readonly defaultEgress?: readonly string[] | undefined
}

type NetworkSettings = Pick<Network, 'options' | 'gatewayMode' | 'internal'>

/** Returns the policy of an endpoint with all defaults applied, before its stored lists are expanded. */
export function policyAsWritten(
  { policy: own, securityGroups, defaultEgress }: PolicySources,
  network: NetworkSettings,
): NonNullable<Endpoint['policy'] & Endpoint['writtenPolicy']> {
  const given = effectivePolicy(own, network)
  // An internal network has no egress, and in the other two cases a list would keep the container from starting.
  const canHaveDefault =
    !network.internal && network.gatewayMode === 'virtual' && securityGroups.length === 0
  const hostDefault = canHaveDefault && given?.egress === undefined ? defaultEgress : undefined
  return { ...given, ...(hostDefault && { egress: [...hostDefault], isHostDefault: true }) }
}

/** Returns the policy fields of an endpoint, with all defaults applied. @throws DriverError code `INVALID_OPTION` */
export function resolvePolicy(
  reader: ListReader,
  sources: PolicySources,
  network: NetworkSettings,
): Pick<Endpoint, 'policy' | 'writtenPolicy'> {
  const given = effectivePolicy(sources.policy, network)
  const { observes: _, ...writtenPolicy } = policyAsWritten(sources, network)
  const hasReference = directions.some((direction) => given?.[direction]?.some(isReference))
  if (!writtenPolicy.isHostDefault && !hasReference) return given ? { policy: given } : {}
  const policy = {
    ...given,
    ...expanded(reader, writtenPolicy, 'ingress'),
    ...expanded(reader, writtenPolicy, 'egress'),
  }
  return { policy, writtenPolicy }
}

function expanded(reader: ListReader, written: WrittenPolicy, direction: Direction) {
  const list = written[direction]
  try {
    return list && { [direction]: expandList(reader, list, direction) }
  } catch (error) {
    if (!(error instanceof EntryError)) throw error
    const isDefault = direction === 'egress' && written.isHostDefault
    reject(`${isDefault ? defaultEgressSetting : policyOptionNames[direction]}: ${error.message}`)
  }
}

/** Applies a network's defaults to the options of an endpoint, as written. Returns undefined if there is no policy. */
export function effectivePolicy(
  own: Policy | undefined,
  network: Pick<Network, 'options'>,
): Endpoint['policy'] {
  const defaults = readPolicy(network.options)
  const ingress = own?.ingress ?? defaults.ingress
  const egress = own?.egress ?? defaults.egress
  const observes = own?.observes ?? defaults.observes
  if (ingress === undefined && egress === undefined && observes !== true) return undefined
  return {
    ...(ingress !== undefined && { ingress: [...ingress] }),
    ...(egress !== undefined && { egress: [...egress] }),
    ...(observes === true && { observes }),
  }
}

/** Rejects a policy that a network cannot enforce. @throws DriverError code `INVALID_OPTION` */
export function checkPolicy(
  policy: Policy,
  network: Pick<Network, 'gatewayMode' | 'internal'>,
): void {
  if (hasLists(policy) && network.gatewayMode === 'docker' && !network.internal)
    reject(
      "with org.midonet.gateway=docker, egress and published ports use Docker's gateway bridge and bypass " +
        'the policy; create the network without that option',
    )
}

/** Rejects a container's own policy if its network requires a list. @throws DriverError code `INVALID_OPTION` */
export function checkOwnList(own: Policy | undefined, network: Pick<Network, 'options'>): void {
  if (readFlag(network.options, requirePolicyKey) === true && !hasLists(own))
    reject(
      `the network has ${requirePolicyKey}=true, but the container has no list of its own; give it the label ` +
        `${policyOptionNames.ingress} or ${policyOptionNames.egress}, with a text other than that of its image`,
    )
}

function reject(problem: string): never {
  throw new DriverError('INVALID_OPTION', `midonet: ${problem}`)
}
