/**
 * The lists of a job. They are the defaults of its network, so they apply to all its containers. The job's own entries
 * are in a stored list with the name of the network, so they can change like those of any other stored list.
 */
import { ApiError } from '../../api/error.ts'
import type { JobRequest } from '../../api/job.ts'
import { jobNetworkName, jobOfNetwork } from '../../names/job.ts'
import { policyOptionNames } from '../../names/option-names.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onStore } from '../../runtime/trigger.ts'
import { outdatedHosts } from '../../topology/host-format.ts'
import { EntryError, parseEntry } from '../../topology/policy/entry.ts'
import { formatList, isReference, parseList, parseWords } from '../../topology/policy/list.ts'
import { spell } from '../../topology/policy/name-check.ts'
import { expandList } from '../../topology/policy/stored.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Change, Reader, Store } from '../../topology/store/store.ts'
import { addressesIn } from './subnet.ts'

/** The checked entries of a job. */
export interface JobLists {
  /** The entries of the job's stored list. */
  readonly stored: readonly string[]
  /** The network's egress list, and its expansion. */
  readonly written: readonly string[]
  readonly entries: readonly string[]
}

/** Parses the entries of a request. @throws ApiError */
export function readJobLists(reader: Reader, request: JobRequest): JobLists {
  try {
    const words = [
      ...request.allow.flatMap((text) => parseList(text, 'egress')),
      ...request.entries,
    ]
    const egress = words.length === 0 ? [] : parseWords(words, 'egress')
    // A stored list may serve other containers too, so only the job's own entries count.
    const own = egress.filter((word) => !isReference(word))
    const named = own.find((text) => parseEntry(text, 'egress').peer.kind === 'container')
    if (named !== undefined)
      throw new EntryError(
        `${named} names a container, but a job reaches only those of --service, which need no entry; ` +
          'remove it, or write a full DNS name',
      )
    const entries = expandList(reader, egress, 'egress')
    const written = [`@${jobNetworkName(request.id)}`, ...egress.filter(isReference)]
    return { stored: own, written, entries }
  } catch (error) {
    if (!(error instanceof EntryError)) throw error
    const option = request.allow.length === 0 ? '--allow-file' : '--allow'
    throw new ApiError('INVALID_REQUEST', `${option}: ${error.message}`)
  }
}

/**
 * Returns the entries for a job's stored list. Beside an agent of version 0.3.0, a plain entry means what `/tcp` does,
 * and unlike other stored lists, this one serves no container that starts after the upgrade.
 */
export function storable(reader: Reader, entries: readonly string[]): string[] {
  return spell(entries, { checksNames: outdatedHosts(reader).length === 0 })
}

/** Returns the policy options of a job's network. */
export function policyOptionsOf(
  { observes, ports, hasServices }: JobRequest,
  { written }: JobLists,
  subnet: string,
): Readonly<Record<string, string>> {
  // Unlike a name, an address matches from a container's first packet. The whole subnet would include the host.
  const neighbors = hasServices ? addressesIn(subnet).containers : []
  return {
    [policyOptionNames.ingress]: formatList([...ports.map((port) => `host:${port}`), ...neighbors]),
    [policyOptionNames.egress]: formatList([...written, ...neighbors]),
    ...(observes && { [policyOptionNames.observe]: 'true' }),
  }
}

/** Deletes the stored list of each job whose network is gone. A list is stored after its network. */
export function removeEndedLists(scope: Scope, store: Store): void {
  const isRelevant = ({ kind, value }: Change) =>
    kind === (value === undefined ? 'network' : 'policyList')
  scope.loop({
    name: 'job-lists',
    triggers: [onStore(store, isRelevant, delayMs)],
    async pass() {
      if (findEnded(store).length === 0) return
      await store.transact((draft) => {
        for (const id of findEnded(draft)) draft.delete('policyList', id)
      })
    },
  })
}

/** The removal must not delay the end of the job's command. */
const delayMs = 250

function findEnded(reader: Reader): readonly string[] {
  const lists = reader.list('policyList').filter(({ id }) => jobOfNetwork(id) !== undefined)
  if (lists.length === 0) return []
  const used = new Set(
    reader.list('network').flatMap(({ options }) => options[policyOptionNames.egress]?.split(' ')),
  )
  return lists
    .map(({ id }) => id)
    .filter(
      (id) => !used.has(`@${id}`) && referrers(reader, 'endpoint', 'policyList', id).length === 0,
    )
}
