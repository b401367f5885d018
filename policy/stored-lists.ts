/** The API handlers of stored lists. Each change reads and writes its list in one transaction, so none is lost. */
import { ApiError } from '../api/error.ts'
import { afterCommit } from '../api/routes.ts'
import type {
  ChangedList,
  ListChange,
  ListUser,
  StoredList,
  StoredListSource,
} from '../api/stored-lists.ts'
import { applyStoredLists, usesOf } from '../driver/model/policy/stored-lists.ts'
import { jobOfNetwork } from '../names/job.ts'
import { displayName, type Names } from '../names/names.ts'
import { andMore } from '../problems/catalog.ts'
import { closest } from '../text/typing.ts'
import { hostNamer } from '../topology/host-name.ts'
import type { PolicyList } from '../topology/model.ts'
import { EntryError } from '../topology/policy/entry.ts'
import { findExcess, parseListName, referencesIn } from '../topology/policy/list.ts'
import { parseStoredEntries } from '../topology/policy/list-file.ts'
import { describeUnknownList, expandList, type ListReader } from '../topology/policy/stored.ts'
import { referrers } from '../topology/referrers.ts'
import type { Draft, Reader, Revision, Store } from '../topology/store/store.ts'
import { errorMessage } from '../values/error.ts'
import { storable } from './job/lists.ts'

const limits = {
  /** The number of stored lists. Every agent has all of them in memory. */
  lists: 4_096,
  /** The number of users that an error names. */
  usersShown: 10,
  /** How long a response waits for the datapath. */
  settleMs: 5_000,
} as const

/** The dependencies of the handlers. */
export interface StoredListDependencies {
  readonly store: Store
  readonly hostId: string
  readonly names: Names
  readonly defaultEgress: readonly string[] | undefined
  /** Resolves when this host's datapath reflects a revision. */
  readonly settled: (revision: Revision) => Promise<void>
}

/** Creates the handlers. */
export function storedListHandlers(dependencies: StoredListDependencies): StoredListSource {
  const { store } = dependencies
  return {
    list: async () =>
      store
        .list('policyList')
        .filter(({ id }) => jobOfNetwork(id) === undefined)
        .map((list) => describe(dependencies, store, list)),
    get: async (name) => describe(dependencies, store, requireList(store, readName(name))),
    change: (change) => changeList(dependencies, change),
    async delete(typed, isAbandoned) {
      const name = readName(typed)
      const { value } = await store.transact((draft) => {
        requireClient(isAbandoned)
        const list = describe(dependencies, draft, requireList(draft, name))
        if (list.users.length > 0) throw inUse(list)
        draft.delete('policyList', name)
        return list
      })
      return value
    },
  }
}

async function changeList(
  dependencies: StoredListDependencies,
  change: ListChange,
): Promise<ChangedList> {
  const { store, settled } = dependencies
  const name = readName(change.name)
  const entries = asRequest(() => parseStoredEntries(change.entries))
  if (change.operation !== 'set' && entries.length < Math.min(1, change.entries.length))
    throw new ApiError(
      'INVALID_REQUEST',
      `none is not an entry; to empty the list, run: midonet policy set ${name} none`,
    )
  const { value } = await store.transact((draft) => {
    requireClient(change.isAbandoned)
    const stored = jobOfNetwork(name) === undefined ? entries : storable(draft, entries)
    return putList(dependencies, draft, { ...change, name, entries: stored })
  })
  const endpoints = referrers(store, 'endpoint', 'policyList', name)
  await applyStoredLists(store, endpoints).catch((error) => {
    const what = `the list ${name} has changed, but some containers do not have the change yet`
    const message = `${what}: ${errorMessage(error)}; the agents keep trying, see midonet status`
    throw new ApiError('BUSY', message, { cause: error })
  })
  await afterCommit(settled(store.revision), limits.settleMs)
  const { before, list } = value
  const down = [...new Set(endpoints.map(({ host }) => host))].filter(
    (host) => host !== dependencies.hostId && store.get('hostAlive', host) === undefined,
  )
  return {
    ...describe(dependencies, store, list),
    created: before === undefined,
    added: list.entries.filter((entry) => !before?.entries.includes(entry)),
    removed: before?.entries.filter((entry) => !list.entries.includes(entry)) ?? [],
    pendingHosts: down.map(hostNamer(store)),
  }
}

function putList(dependencies: StoredListDependencies, draft: Draft, change: ListChange) {
  const { operation, name } = change
  // A mistyped name must not create a list that no container reads.
  const mayCreate = operation === 'set' && jobOfNetwork(name) === undefined
  const before = mayCreate ? draft.get('policyList', name) : requireList(draft, name)
  if (before === undefined && draft.list('policyList').length >= limits.lists)
    throw new ApiError(
      'CONFLICT',
      `there can be at most ${limits.lists} stored lists; delete some with: midonet policy rm NAME`,
    )
  const entries = entriesAfter(before?.entries ?? [], change)
  const excess = findExcess(entries)
  if (excess !== undefined)
    throw new ApiError(
      'CONFLICT',
      `the list ${name} would have ${entries.length} entries, but ${excess}`,
    )
  const list = { ...before, id: name, entries }
  // A revocation must always be possible.
  if (entries.some((entry) => !before?.entries.includes(entry)))
    checkUsers(dependencies, draft, list)
  draft.put('policyList', list)
  return { before, list }
}

function entriesAfter(before: readonly string[], { operation, name, entries }: ListChange) {
  if (operation === 'set') return [...entries]
  if (operation === 'add') return [...new Set([...before, ...entries])]
  const missing = entries.find((entry) => !before.includes(entry))
  if (missing === undefined) return before.filter((entry) => !entries.includes(entry))
  // A user who believes that an entry is gone is worse off than one who sees an error.
  const similar =
    before.find((entry) => entry.startsWith(`${missing}:`) || entry.startsWith(`${missing}/`)) ??
    closest(missing, before)
  const hint = similar ? `did you mean ${similar}?` : `midonet policy ls ${name} lists its entries`
  const subject = jobOfNetwork(name) === undefined ? `the list ${name}` : "the job's own list"
  throw new ApiError(
    'NOT_FOUND',
    `${subject} has no entry "${missing}", so nothing was removed; ${hint}`,
  )
}

/** Rejects a list that one of its users could not have. */
function checkUsers(dependencies: StoredListDependencies, reader: Reader, list: PolicyList): void {
  const { names, defaultEgress = [] } = dependencies
  const changed: ListReader = {
    // TypeScript cannot relate the list's type to the kind.
    get: (kind, id) => (id === list.id ? (list as never) : reader.get(kind, id)),
    list: (kind) => reader.list(kind),
  }
  const uses = usesOf(reader, list.id).map(({ kind, id, direction, written }) => ({
    user: `${kind === 'network' ? kind : 'container'} ${displayName(id, names)}`,
    direction,
    written,
  }))
  if (referencesIn(defaultEgress).includes(list.id))
    uses.push({ user: "this host's default", direction: 'egress', written: defaultEgress })
  for (const { user, direction, written } of uses)
    try {
      // A network may refer to further lists that do not exist yet.
      const known = written.filter((word) =>
        referencesIn([word]).every((name) => changed.get('policyList', name)),
      )
      expandList(changed, known, direction)
    } catch (error) {
      if (!(error instanceof EntryError)) throw error
      const what = `the list ${list.id} was not changed, because the ${direction} list of ${user} refers to it`
      throw new ApiError('CONFLICT', `${what}: ${error.message}`)
    }
}

function describe(
  { hostId, names, defaultEgress }: StoredListDependencies,
  reader: Reader,
  { id: name, entries, defaultOf = [] }: PolicyList,
): StoredList {
  const hostName = hostNamer(reader)
  const hosts = [
    ...(referencesIn(defaultEgress).includes(name) ? [hostId] : []),
    ...defaultOf.filter((id) => id !== hostId && reader.get('host', id) !== undefined),
  ]
  const all: readonly ListUser[] = [
    ...usesOf(reader, name).map(({ kind, id, host, direction }) => ({
      kind: kind === 'network' ? kind : ('container' as const),
      name: displayName(id, names),
      direction,
      ...(host !== undefined && { host: hostName(host) }),
    })),
    ...hosts.map((id) => ({ kind: 'host', name: hostName(id), direction: 'egress' }) as const),
  ]
  // A container has an endpoint on each of its networks.
  const users = new Map(
    all.map((user) => [`${user.kind} ${user.name} ${user.host} ${user.direction}`, user]),
  )
  return {
    name,
    entries,
    users: [...users].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, user]) => user),
  }
}

function inUse({ name, users }: StoredList): ApiError {
  const texts = [
    ...new Set(
      users.map(
        (user) => `${user.kind === 'host' ? 'the default of host' : user.kind} ${user.name}`,
      ),
    ),
  ]
  const more = andMore(Math.max(0, texts.length - limits.usersShown))
  return new ApiError(
    'CONFLICT',
    `the list ${name} is in use by ${texts.slice(0, limits.usersShown).join(', ')}${more}; remove these ` +
      `references first, or empty the list with: midonet policy set ${name} none`,
  )
}

function requireList(reader: Reader, name: string): PolicyList {
  const list = reader.get('policyList', name)
  if (list !== undefined) return list
  if (jobOfNetwork(name) !== undefined)
    throw new ApiError(
      'NOT_FOUND',
      `${name} is the name of a job's list, and no running job has it`,
    )
  throw new ApiError('NOT_FOUND', describeUnknownList(reader, name))
}

function requireClient(isAbandoned: () => boolean): void {
  if (isAbandoned())
    throw new ApiError('BUSY', 'the client disconnected before the change was applied')
}

function readName(typed: string): string {
  return asRequest(() => parseListName(typed))
}

function asRequest<T>(parse: () => T): T {
  try {
    return parse()
  } catch (error) {
    if (!(error instanceof EntryError)) throw error
    throw new ApiError('INVALID_REQUEST', error.message, { cause: error })
  }
}
