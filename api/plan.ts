/** The plan of a project: the complete new lists of its services. Every command and page only renders it. */
import type { Direction } from '../topology/policy/entry.ts'
import type { PolicyNote } from './policy.ts'

/** The lists of a service as its labels spell them, with references to stored lists. A missing list is open. */
export type WrittenLists = Readonly<Partial<Record<Direction, readonly string[]>>>

/** A service as the files of its project declare it. It need not have a container. */
export interface DeclaredService extends WrittenLists {
  readonly name: string
  /** The ports of the container that the files publish. An empty `hostAddress` means all addresses. */
  readonly published: readonly {
    readonly port: number
    readonly protocol: string
    readonly hostAddress: string
  }[]
}

/** One entry for one list of a service. The planner adds what the list at the other end needs. */
export interface Allowance {
  readonly service: string
  readonly direction: Direction
  readonly entry: string
}

/** The body of `POST /policy/plan`, which changes nothing. */
export interface PlanRequest {
  readonly project: string
  /** Whether the records of all hosts count. */
  readonly all?: boolean | undefined
  /** Without it, the services and their lists are those of the project's containers. */
  readonly services?: readonly DeclaredService[] | undefined
  /** Whether the lists gain what has been observed. Every service then has both lists. */
  readonly observed?: boolean | undefined
  readonly allow?: readonly Allowance[] | undefined
}

/** A list after the plan. */
export interface PlannedList {
  /** The complete list, with all entries that it had. */
  readonly entries: readonly string[]
  readonly added: readonly { readonly entry: string; readonly reason: string }[]
  /** The entries that it had, and that nothing has used for 7 days. It is empty after a gap in that time. */
  readonly unused: readonly string[]
}

/** A service after the plan. */
export interface PlannedService extends Readonly<Partial<Record<Direction, PlannedList>>> {
  /** Another project than the requested one, if a list there must change too. */
  readonly project: string
  readonly name: string
  /** Whether the observation has a container of it. */
  readonly hasRun: boolean
  readonly notes: readonly PolicyNote[]
}

/** Traffic that the lists in force have denied, and would deny again. */
export interface Denial extends Allowance {
  /** Set for a denied lookup. `entry` is then only the name, to which the user must add a port. */
  readonly lacksPort?: true
  /** Present if the entry would weaken another one of its list. */
  readonly warning?: string
  readonly count: number
  readonly unit: 'lookups' | 'packets'
  /** The times of the first and the latest denial, in ISO 8601. */
  readonly first: string
  readonly last: string
}

/** The response of `POST /policy/plan`. */
export interface Plan {
  readonly project: string
  /** False if records were lost or did not fit. The notes give the reasons. */
  readonly isComplete: boolean
  readonly notes: readonly PolicyNote[]
  readonly services: readonly PlannedService[]
  /** Each one is a valid element of `allow`, once it has a port. */
  readonly denials: readonly Denial[]
}

/** Returns the command for an allowance. Without a project, it must run in the project's folder. */
export function allowCommand({ service, direction, entry }: Allowance, project?: string): string {
  const options = [
    ...(project ? ['-p', project] : []),
    ...(direction === 'ingress' ? ['--ingress'] : []),
  ]
  return ['midonet allow', ...options, service, shellWord(entry)].join(' ')
}

/** Quotes a canonical entry if a shell would expand it, as it does the brackets of an IPv6 address. */
export function shellWord(entry: string): string {
  return /^[\w.:@/-]+$/.test(entry) ? entry : `'${entry}'`
}

/** Returns the entry of a denial where the user cannot be asked for a port. A lookup then gets that of HTTPS. */
export function withUsualPort({ entry, lacksPort }: Pick<Denial, 'entry' | 'lacksPort'>): string {
  return lacksPort ? `${entry}:443` : entry
}
