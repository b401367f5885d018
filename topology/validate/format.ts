/** The refusal of values that a running agent of the latest release cannot read (host-format.ts). */
import { policyOptionNames, vipLabels } from '../../names/option-names.ts'
import { TopologyError } from '../error.ts'
import { oldestPeer, outdatedHosts } from '../host-format.ts'
import type { Endpoint, Network } from '../model.ts'
import { directions, EntryError, parseEntry } from '../policy/entry.ts'
import { isReference, parseList } from '../policy/list.ts'
import { earlierSpelling } from '../policy/name-check.ts'
import type { Change, Reader } from '../store/store.ts'

/** A value of the current format, and what to do instead of an upgrade. */
interface NewValue {
  readonly what: string
  readonly instead: string
}

/** Checks the values that a change adds. Those that are stored already may stay. @throws TopologyError */
export function checkFormat(change: Change, outcome: Reader): void {
  const added = findNewValue(change)
  if (added === undefined) return
  // The store may still have the record of this host's previous agent.
  const own = change.kind === 'endpoint' ? change.value?.host : undefined
  const hosts = outdatedHosts(outcome).flatMap(({ id, name }) => (id === own ? [] : name))
  if (hosts.length === 0) return
  throw new TopologyError(
    'CONFLICT',
    `${added.what}, which version ${oldestPeer.version} on host ${hosts.join(', ')} cannot read; ` +
      `upgrade all hosts first, or ${added.instead}`,
  )
}

function findNewValue({ kind, id, value, before }: Change): NewValue | undefined {
  if (kind === 'endpoint' && value?.checksNames && !before?.checksNames)
    return { what: `endpoint ${id} has a new kind of egress list`, instead: 'stop its container' }
  if (kind === 'endpoint') return findProject(listedBy(value), listedBy(before))
  if (kind === 'network') return findProject(defaultsOf(value), defaultsOf(before))
  if (kind === 'balancerPool' && value?.label && !before?.label)
    return { what: `the label ${vipLabels.name} needs a new kind of pool`, instead: 'remove it' }
  if (kind === 'poolMember' && value?.container && !before?.container)
    return {
      what: `the member follows container ${value.container}`,
      instead: `until then write address ${value.address}`,
    }
  if (kind !== 'policyList') return undefined
  const entry = value?.entries.find(
    (text) => earlierSpelling(text) !== text && !before?.entries.includes(text),
  )
  if (entry === undefined) return findProject(value?.entries ?? [], before?.entries ?? [])
  const instead = `until then write ${earlierSpelling(entry)}`
  return { what: `the list ${id} has the entry ${entry}`, instead }
}

function findProject(words: readonly string[], before: readonly string[]): NewValue | undefined {
  const namesProject = (word: string) =>
    word.includes('/') && !isReference(word) && 'project' in parseEntry(word, 'egress').peer
  const entry = words.find((word) => namesProject(word) && !before.includes(word))
  if (entry === undefined) return undefined
  return {
    what: `the entry ${entry} names a project`,
    instead: 'until then write the name of a container',
  }
}

function listedBy(endpoint: Endpoint | undefined): readonly string[] {
  return directions.flatMap((direction) => endpoint?.policy?.[direction] ?? [])
}

/** The driver rejects an invalid default with its own message. */
function defaultsOf(network: Network | undefined): readonly string[] {
  return directions.flatMap((direction) => {
    const text = network?.options[policyOptionNames[direction]]
    try {
      return text === undefined ? [] : parseList(text, direction)
    } catch (error) {
      if (error instanceof EntryError) return []
      throw error
    }
  })
}
