/**
 * The filters of a Podman container, which follow from its labels and from all its networks like those of a Docker
 * container. Nothing opens a closed attachment later, so each reason to close one refuses the start.
 */
import { unfilteredLabel, vipLabels } from '../../names/option-names.ts'
import { formatProblem } from '../../problems/index.ts'
import type { Network } from '../../topology/model.ts'
import { groupsRestrictEgress } from '../../topology/policy/groups.ts'
import type { Reader } from '../../topology/store/store.ts'
import {
  checkInterfaces,
  type Exposure,
  exposureOf,
  type Interface,
} from '../container/exposure.ts'
import { filtersOf, type KnownOwner, reasonOf } from '../container/filters.ts'
import { groupsKey } from '../model/options/options.ts'
import { effectivePolicy } from '../model/policy/effective.ts'
import { readPolicy } from '../model/policy/options.ts'
import { CniError } from './error.ts'
import type { PodmanContainer, RequestedSettings } from './request.ts'

/** The network that a container joins. */
export interface PodmanPlace {
  /** Podman's name of the network. */
  readonly name: string
  readonly network: Network
  readonly defaultEgress: readonly string[] | undefined
}

/** Returns the filters of an attachment, with the defaults of its network. @throws CniError, DriverError */
export function podmanFilters(
  reader: Reader,
  container: PodmanContainer,
  { name, network: stored, defaultEgress }: PodmanPlace,
): Pick<RequestedSettings, 'policy' | 'securityGroups'> {
  const here = container.networks.find((network) => network.name === name)
  if (here === undefined) throw new CniError('invalidConfig', `podman.networks: ${name} is missing`)
  const owner = ownerOf(container, here)
  checkNetworks(owner.exposure)
  // Podman keeps the defaults of a network, so the stored network lacks them.
  const network = { ...stored, options: here.defaults }
  const { filters, isClosed, problems } = filtersOf(owner, {
    network,
    defaultEgress,
    otherLists: container.networks
      .filter((other) => other !== here)
      .map(({ defaults, options }) => readPolicy({ ...defaults, ...options })),
    opensEgress: (groups) => !groupsRestrictEgress(reader, groups),
  })
  if (isClosed) throw new CniError('invalidConfig', problems.map(formatProblem).join('. '))
  return {
    policy: effectivePolicy(filters.policy, network) ?? {},
    securityGroups: filters.securityGroups,
  }
}

function ownerOf(
  { name, labels, imageLabels, networks }: PodmanContainer,
  here: PodmanContainer['networks'][number],
): KnownOwner {
  const originOf = (key: string) =>
    imageLabels === undefined || labels[key] === imageLabels[key] ? 'image' : 'user'
  const vip = Object.values(vipLabels).find((key) => key in labels && originOf(key) === 'user')
  if (vip !== undefined)
    throw new CniError(
      'invalidConfig',
      `the label ${vip} needs Docker; remove it, and add the container to a pool with "member container ${name}"`,
    )
  // Podman does not record with which of its networks a container was created.
  const interfaces = networks.map(
    ({ name: network, isMidonet, options, defaults }): Interface => ({
      network,
      driver: isMidonet ? 'midonet' : 'other',
      options,
      defaults,
      isHome: true,
    }),
  )
  // Only a network of Podman can have default groups. The user's label replaces them.
  const hasLabel = groupsKey in labels && originOf(groupsKey) === 'user'
  const groups = hasLabel ? undefined : here.defaults[groupsKey]
  const unused = { id: '', image: '', createdMs: Number.NaN, service: undefined, config: undefined }
  return {
    container: { ...unused, name, labels, networks: [] },
    network: here.name,
    options: { ...(groups !== undefined && { [groupsKey]: groups }), ...here.options },
    remembered: {},
    originOf,
    imageFailure: undefined,
    isUncertain: false,
    exposure: exposureOf({ name, labels, originOf, interfaces }),
  }
}

/** Adds the remedy in the syntax of `podman run`. */
function checkNetworks(exposure: Exposure): void {
  try {
    checkInterfaces(exposure)
  } catch (error) {
    if (exposure.fault !== undefined) throw error
    const names = [...exposure.unfiltered, ...exposure.closed].map(({ network }) => network)
    const flag = `--label ${unfilteredLabel}=${names.join('+')}`
    throw new CniError('invalidConfig', `${reasonOf(error)}, or with ${flag}`, { cause: error })
  }
}
