/** The policy that an endpoint gets from its own options and the defaults, and the checks that it must pass. */
import { policyOptionNames } from '../../../text/option-names.ts'
import { hostsBefore, policyFormat, serverNameFormat } from '../../../topology/host-format.ts'
import type { Endpoint, Network } from '../../../topology/model.ts'
import { entriesOf, hasLists, type Policy } from '../../../topology/policy/list.ts'
import type { Reader } from '../../../topology/store/store.ts'
import { DriverError } from '../../error.ts'
import { readFlag, readPolicy, requirePolicyKey } from './options.ts'

/** Applies a network's defaults to the options of an endpoint. Returns undefined if there is no policy. */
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
  reader: Reader,
  policy: Policy,
  network: Pick<Network, 'gatewayMode' | 'internal'>,
): void {
  const hasTls = entriesOf(policy, 'egress').some(({ isTls }) => isTls)
  const hosts = hostsBefore(reader, hasTls ? serverNameFormat : policyFormat).join(', ')
  const subject = hasTls ? 'entries with /tls' : 'network policies'
  if (hosts !== '')
    reject(`${subject} require this version of MidoNet on all hosts; upgrade ${hosts} first`)
  if (hasLists(policy) && network.gatewayMode === 'docker' && !network.internal)
    reject(
      "with org.midonet.gateway=docker, egress and published ports use Docker's gateway bridge and bypass " +
        'the policy; create the network without that option',
    )
}

/** Returns whether a network refuses containers without their own list. */
export function requiresOwnList({ options }: Pick<Network, 'options'>): boolean {
  return readFlag(options, requirePolicyKey) === true
}

/** Rejects a container's own policy if its network requires a list. @throws DriverError code `INVALID_OPTION` */
export function checkOwnList(own: Policy | undefined, network: Pick<Network, 'options'>): void {
  if (requiresOwnList(network) && !hasLists(own))
    reject(
      `the network has ${requirePolicyKey}=true, but the container has no list of its own; ` +
        `set ${policyOptionNames.ingress} or ${policyOptionNames.egress} in driver_opts under the service's ` +
        `network, or use --network name=NETWORK,driver-opt=${policyOptionNames.egress}=LIST`,
    )
}

function reject(problem: string): never {
  throw new DriverError('INVALID_OPTION', `midonet: ${problem}`)
}
