/** `midonet host remove` and `midonet host admit`, which name a host as an operator does. */
import { ApiError } from '../../api/error.ts'
import type { HostCommands } from '../../api/hosts.ts'
import type { Reader, Store } from '../../topology/store/store.ts'
import type { MemberView } from '../host.ts'
import { whenStoreResponds } from '../patience.ts'
import { type HostRemoval, removeHost } from './removal.ts'

/** The outcome of a removal from a cluster that MidoNet manages. */
export interface Eviction extends HostRemoval {
  /** The ids of the tokens that the host knew. */
  readonly revokedTokens: readonly string[]
  /** The host may have the key of the authority. */
  readonly needsRotation: boolean
}

interface Named {
  readonly id: string
  readonly name: string
}

/** Returns the handlers of the agent that has `hostId`. `member` is present if MidoNet manages its etcd. */
export function hostCommands(store: Store, hostId: string, member?: MemberView): HostCommands {
  return {
    async remove(text, force) {
      // A removal that has completed may be repeated.
      const host = findHost(store, 'host', text) ?? findHost(store, 'removedHost', text)
      if (host === undefined)
        throw new ApiError('NOT_FOUND', `no host is named ${text}; see midonet host list`)
      if (host.id === hostId)
        throw new ApiError(
          'CONFLICT',
          `${text} is this host; run the command on another host, or use midonet cluster leave`,
        )
      if (member === undefined) return removeHost(store, host.id, { force })
      const { members, ledger } = member.membership.roster
      const isSeated = members.some((member) => member.host === host.id)
      const hadKey = isSeated || ledger.hosts.some(({ id, hadKey }) => id === host.id && hadKey)
      const { requestAmendment } = await import('../access/amendment.js')
      const tokens: string[] = []
      const expel = async () => {
        const ended = await requestAmendment(member, { kind: 'expel', host: host.id })
        tokens.push(...ended.map(({ id }) => id))
      }
      const removal = await whenStoreResponds(store, () =>
        removeHost(store, host.id, { force, onMarked: expel }),
      )
      return { ...removal, revokedTokens: tokens, needsRotation: hadKey } satisfies Eviction
    },
    async admit(text) {
      if (member !== undefined)
        throw new ApiError(
          'CONFLICT',
          'a removed host needs a new certificate; run midonet cluster leave and midonet cluster join TOKEN on it',
        )
      const host = findHost(store, 'removedHost', text)
      if (host === undefined)
        throw new ApiError(
          'NOT_FOUND',
          `no removed host is named ${text}; use the id that midonet status shows on that host`,
        )
      // The agent must not find a part of its former objects.
      await removeHost(store, host.id)
      await store.transact((draft) => draft.delete('removedHost', host.id))
      return { id: host.id, name: host.name }
    },
  }
}

/** Finds a host by id, by name, or by at least four characters of its id. @throws ApiError code `CONFLICT` */
export function findHost(
  reader: Reader,
  kind: 'host' | 'removedHost',
  text: string,
): Named | undefined {
  const all: readonly Named[] = reader.list(kind)
  const found = [
    all.filter(({ id }) => id === text),
    all.filter(({ name }) => name === text),
    all.filter(({ id }) => text.length >= 4 && id.startsWith(text)),
  ].find(({ length }) => length > 0)
  if (found === undefined || found.length === 1) return found?.[0]
  const stateOf = (id: string) => (reader.get('hostAlive', id) === undefined ? 'down' : 'alive')
  const choices = found.slice(0, 10).map(({ id }) => `${id} (${stateOf(id)})`)
  throw new ApiError('CONFLICT', `${text} names several hosts; use an id: ${choices.join(', ')}`)
}
