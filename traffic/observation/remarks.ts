/** The notes on what the records of a service show besides its entries. */
import type { PolicyNote } from '../../api/policy.ts'
import { fullNote, unlistedNote } from '../entries.ts'
import type { Mark, ServiceRecord } from './observation.ts'

const markTexts: Readonly<Record<Mark, string>> = {
  full: fullNote.message,
  'lacks-alias':
    'A container of "docker compose run" was observed. Lists match it by this name only with --use-aliases.',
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
  return marks.map((code) => ({ code, message: markTexts[code] }))
}
