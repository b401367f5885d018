/** The choice of etcd's members. It changes one member at a time, and does no I/O. */

/** The times after which a member is given up. */
export interface Patience {
  readonly voterMs: number
  readonly learnerMs: number
}

/** A member of etcd, as the leader sees it. */
export interface Seat {
  readonly id: string
  readonly isVoter: boolean
  readonly isLeader: boolean
  /** The host is leaving, has been removed or is unknown. */
  readonly mustGo: boolean
  /** For how long the member has not responded, or undefined if it does. */
  readonly downMs: number | undefined
  /** For how long the leader has known the member. */
  readonly ageMs: number
}

/** The inputs of a decision. */
export interface Situation {
  readonly seats: readonly Seat[]
  /** The number of hosts that stay in the cluster. */
  readonly hosts: number
  readonly wanted: 3 | 5
  /** The hosts that respond and can become a member, in order of preference. */
  readonly spares: readonly string[]
  readonly patience: Patience
}

/** A change of the members. */
export type Step =
  | { readonly kind: 'add'; readonly host: string }
  | { readonly kind: 'promote' | 'remove' | 'lead'; readonly id: string }

/** Returns the number of voters for a number of hosts. Two voters tolerate no more failures than one. */
export function targetOf(hosts: number, wanted: 3 | 5): number {
  return hosts >= wanted ? wanted : hosts >= 3 ? 3 : 1
}

/** Returns the next change, or undefined if there is nothing to do now. */
export function nextStep({ seats, hosts, wanted, spares, patience }: Situation): Step | undefined {
  const learner = seats.find(({ isVoter }) => !isVoter)
  if (learner !== undefined) {
    const isGivenUp = learner.mustGo || learner.ageMs >= patience.learnerMs
    return { kind: isGivenUp ? 'remove' : 'promote', id: learner.id }
  }
  const isUp = ({ downMs }: Seat) => downMs === undefined
  const [spare] = spares
  const add = spare === undefined ? undefined : ({ kind: 'add', host: spare } as const)
  // Removing a member that is down never reduces the number of working ones, so those go first.
  const ordered = seats.toSorted(
    (a, b) => Number(isUp(a)) - Number(isUp(b)) || Number(a.isLeader) - Number(b.isLeader),
  )
  // A working voter must stay while the others would have no quorum without it.
  const hasMargin = seats.length === 1 || (seats.filter(isUp).length - 1) * 2 > seats.length - 1
  const going = ordered.find((voter) => voter.mustGo && (hasMargin || !isUp(voter)))
  if (going !== undefined && !going.isLeader) return { kind: 'remove', id: going.id }
  if (going !== undefined) {
    const successor = seats.find((seat) => !seat.mustGo && isUp(seat))
    return successor === undefined ? add : { kind: 'lead', id: successor.id }
  }
  const target = targetOf(hosts, wanted)
  const [first] = ordered
  if (first === undefined) return undefined
  if (seats.length > target) return { kind: 'remove', id: first.id }
  // etcd refuses any addition while a voter is down, so the removal comes first.
  const dead = seats.find(({ downMs = -1 }) => downMs >= patience.voterMs)
  if (dead !== undefined) return add && { kind: 'remove', id: dead.id }
  const needed = seats.length % 2 === 1 ? 2 : 1
  return seats.length < target && isUp(first) && spares.length >= needed ? add : undefined
}
