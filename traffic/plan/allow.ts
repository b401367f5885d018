/** The entries that a user asks for, and their mirrors in the lists at the other end. */
import type { Allowance } from '../../api/plan.ts'
import { policyOptionNames } from '../../names/option-names.ts'
import { closest } from '../../text/typing.ts'
import {
  containerPeerOf,
  type Direction,
  EntryError,
  formatEntry,
  parseEntry,
  qualifiedNameOf,
} from '../../topology/policy/entry.ts'
import { isReference, parseWords } from '../../topology/policy/list.ts'
import { isListable } from '../entries.ts'
import { spellingsOf } from '../neighbor-spelling.ts'
import type { Lack } from './denials.ts'
import { canonicalList, type Draft, type DraftService } from './draft.ts'
import { isNamed, type Need, neighborOf, type Other } from './need.ts'
import { keyOf, type Service, type Services } from './services.ts'

/** Returns the need behind an entry of a service. */
export type NeedFinder = (owner: Service, direction: Direction, text: string) => Need

/**
 * Returns the finder of needs. A recorded denial has the address, which shows whether a wildcard or `internet` really
 * covers a name.
 */
export function needFinder(lacks: readonly Lack[]): NeedFinder {
  const keyFor = (owner: Service, direction: Direction, text: string) =>
    `${keyOf(owner)} ${direction} ${text}`
  const recorded = new Map(
    lacks
      .flatMap(({ needs }) => needs)
      .flatMap((need) =>
        need.isLookup ? [] : [[keyFor(need.owner, need.direction, formatEntry(need.entry)), need]],
      ),
  )
  return (owner, direction, text) => {
    const { address, other } = recorded.get(keyFor(owner, direction, text)) ?? {}
    const entry = parseEntry(text, direction)
    return { owner, direction, entry, other, ...(entry.peer.kind === 'dns' && { address }) }
  }
}

/** Adds an allowance to the list of its service. @throws EntryError */
export function addAllowance(
  draft: Draft,
  own: DraftService,
  { direction, entry: typed }: Allowance,
  needOf: NeedFinder,
): void {
  const [word] = parseWords([typed], direction)
  if (word === undefined) throw new EntryError('none allows nothing; name a peer, as in db:5432')
  const list = own.lists[direction]
  if (list === undefined)
    own.note('no-list', `It has no ${direction} list, so it needs no entry there.`)
  const key = policyOptionNames[direction]
  for (const { name, options = {} } of own.service.container?.networks ?? [])
    if (key in options)
      own.note(
        'endpoint-option',
        `Its driver_opts on ${name} override the label ${key}. Add the entry there.`,
      )
  if (isReference(word)) {
    const isNew = list !== undefined && !canonicalList(list.words, direction).includes(word)
    if (isNew) reject(own, direction, list.push(word, 'requested'))
    return
  }
  const need = needOf(own.service, direction, word)
  const others = need.other ? [need.other] : findOthers(draft, own, need)
  const { peer: named } = need.entry
  const isVip = others.some(({ service }) =>
    service.attachments.some(
      ({ vipNames }) => named.kind === 'container' && vipNames?.includes(named.name),
    ),
  )
  // An alias that several services have may be covered for only some of them, and a member's name lacks its VIP.
  const other = others.length === 1 && !isVip ? others[0] : undefined
  reject(own, direction, own.add({ ...need, other }, 'requested'))
  for (const peer of others) addMirror(draft, own, need, peer)
}

function reject(own: DraftService, direction: Direction, excess: string | undefined): void {
  if (excess !== undefined) throw new EntryError(`${own.describe(direction)} is full: ${excess}`)
}

/** Returns the services that an entry names. */
function findOthers({ services }: Draft, own: DraftService, need: Need): readonly Other[] {
  const { owner, entry } = need
  const peer = entry.isTls ? undefined : containerPeerOf(entry.peer)
  if (peer === undefined) return []
  const others = services
    .list()
    .filter(({ project, state }) => project !== '' || state !== 'absent')
    .map((service) => ({ service }))
    .filter((other) => isNamed(services, owner, peer, other))
  if (others.length > 0 || entry.peer.kind !== 'container') return others
  const names = services.list(peer.project ?? owner.project).map(({ name }) => name)
  const similar = names.includes(peer.name) ? undefined : closest(peer.name, names)
  const hint = similar === undefined ? '' : ` Did you mean ${similar}?`
  own.note('unknown-peer', `No service on its networks is named ${qualifiedNameOf(peer)}.${hint}`)
  return []
}

/** Returns the need of the list at the other end of some traffic, unless that list cannot name the service. */
export function mirrorOf(
  services: Services,
  { owner, direction, entry }: Need,
  { service, attachment }: Other,
): Need | undefined {
  const opposite = direction === 'egress' ? 'ingress' : 'egress'
  const bridge = attachment?.network.bridge
  const other = {
    service: owner,
    attachment: owner.attachments.find(({ network }) => network.bridge === bridge),
  }
  const neighbor = neighborOf(services, service, other)
  const { protocol, ports } = entry
  const mirror = (neighbor ? spellingsOf(neighbor).flat() : [])
    .map((peer) => ({ peer, protocol, ports }))
    .find((one) => {
      const text = formatEntry(one)
      return isListable(text, opposite) && parseEntry(text, opposite).peer.kind === 'container'
    })
  return mirror && { owner: service, direction: opposite, entry: mirror, other }
}

function addMirror(draft: Draft, own: DraftService, need: Need, other: Other): void {
  const mirror = mirrorOf(draft.services, need, other)
  if (mirror === undefined) return
  const { owner, direction } = mirror
  const peer = draft.of(owner)
  if (peer.lists[direction]?.allows(mirror) !== false) return
  if (owner.project === '')
    own.note(
      'peer-without-project',
      `Add ${formatEntry(mirror.entry)} to the label ${policyOptionNames[direction]} of the container ${owner.name}.`,
    )
  else reject(peer, direction, peer.add(mirror, `the other end of ${formatEntry(need.entry)}`))
}
