/** The refusal of values that a running agent of the latest release cannot read (host-format.ts). */
import { TopologyError } from '../error.ts'
import { oldestPeer, outdatedHosts } from '../host-format.ts'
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
  if (kind !== 'policyList') return undefined
  const entry = value?.entries.find(
    (text) => earlierSpelling(text) !== text && !before?.entries.includes(text),
  )
  if (entry === undefined) return undefined
  const instead = `until then write ${earlierSpelling(entry)}`
  return { what: `the list ${id} has the entry ${entry}`, instead }
}
