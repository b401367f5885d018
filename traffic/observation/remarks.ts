/** The notes on what the records of a service show besides its entries. */

import type { PolicyNote } from '../../api/policy.ts'
import { compare } from '../../text/order.ts'
import { fullNote, unlistedNote } from '../entries.ts'
import { hasEntry, type Mark, type ServiceRecord } from './observation.ts'
import type { RemarkKind } from './remarked.ts'

/** The number of entries that a note quotes. */
const quotedMax = 8

const markTexts: Readonly<Record<Mark, string>> = {
  full: fullNote.message,
  'several-projects':
    'Several projects have a service of this name, and these lists combine them. Run the command for each project.',
  'unlisted-name': unlistedNote.message,
  'shared-address':
    'It connected to an address with too many names, so some lack their ports. Check the entries with /icmp.',
}

/** Returns the notes for all records of a service. */
export function remarksOn(records: readonly ServiceRecord[]): readonly PolicyNote[] {
  const marks = records.flatMap((record) => [...record.marks])
  if (new Set(records.flatMap(({ project }) => project || [])).size > 1)
    marks.push('several-projects')
  return [
    ...marks.map((code) => ({ code, message: markTexts[code] })),
    ...onUnaccepted(records),
    ...onMulticasts(records),
    ...onReverseLookups(records),
  ]
}

function onUnaccepted(records: readonly ServiceRecord[]): readonly PolicyNote[] {
  const texts = {
    ingress: 'It has accepted no connection of these clients, so they get no entry',
    egress: 'These servers have accepted none of its connections, so they get no entry',
  }
  return (['ingress', 'egress'] as const).flatMap((direction) => {
    // Another replica, host or network may have had more luck.
    const isLeftOut = (text: string) => !records.some((one) => hasEntry(one, direction, text))
    return noteOn('not-accepted', texts[direction], records, `unaccepted-${direction}`, isLeftOut)
  })
}

function onMulticasts(records: readonly ServiceRecord[]): readonly PolicyNote[] {
  const named =
    'It sends multicasts or broadcasts. Only the services that listened on their ports accept them'
  const linkLocal =
    'It sends multicasts from an address that no list can name, so a listener needs any:PORT/udp'
  return [
    ...noteOn('multicast', named, records, 'multicast'),
    ...noteOn('multicast', linkLocal, records, 'link-local-multicast'),
  ]
}

function onReverseLookups(records: readonly ServiceRecord[]): readonly PolicyNote[] {
  const code = 'reverse-lookup'
  const few = records.filter(({ remarked }) => !remarked.isFull('reverse'))
  const many =
    'It looks up the names of many addresses that are not its peers. That will be denied, unless you add ' +
    'their subnet with /icmp, or internet/icmp, which allows all lookups.'
  const listed = 'It looks up the names of these addresses; /icmp allows that and ping'
  const virtual =
    'It looks up the names of addresses that can pass to any container. That will be denied'
  return [
    ...(few.length < records.length ? [{ code, message: many }] : []),
    ...noteOn(code, listed, few, 'reverse'),
    ...noteOn(code, virtual, records, 'virtual-reverse'),
  ]
}

function noteOn(
  code: string,
  text: string,
  records: readonly ServiceRecord[],
  kind: RemarkKind,
  isWanted: (text: string) => boolean = () => true,
): readonly PolicyNote[] {
  const all = new Set(records.flatMap(({ remarked }) => remarked.of(kind)).filter(isWanted))
  if (all.size === 0) return []
  const hasMore = all.size > quotedMax || records.some(({ remarked }) => remarked.isFull(kind))
  // A port that a container has tried is more likely to be needed than one that a scanner has.
  const isAddress = (entry: string) => Number(/^[\d[]/.test(entry))
  const sorted = [...all].sort((a, b) => isAddress(a) - isAddress(b) || compare(a, b))
  const quoted = sorted.slice(0, quotedMax).join(' ')
  return [{ code, message: `${text}: ${quoted}${hasMore ? ' and others' : ''}` }]
}
