/** The denials of a job: those that its file expects, and the notice for each other one. */

import { shellWord, withUsualPort } from '../../../api/plan.ts'
import type { ReportLine, RunReport } from '../../../api/report.ts'
import { matchesEntry } from '../../../topology/policy/cover.ts'
import { matchesName, type PolicyEntry, parseEntry } from '../../../topology/policy/entry.ts'
import { isListable } from '../../../traffic/entries.ts'
import { CommandError } from '../error.ts'
import { detailsOf } from '../report-view.ts'

function parse(text: string): PolicyEntry {
  return parseEntry(text, 'egress')
}

/** Rejects an expected denial that an entry allows. It looks like a deny entry. @throws CommandError */
export function checkExpected(expected: readonly string[], entries: readonly string[]): void {
  for (const text of expected) {
    const denial = parse(text)
    const allowing = entries.find((listed) => {
      const entry = parse(listed)
      const peer =
        entry.peer.kind === 'internet' && denial.peer.kind === 'dns' ? denial.peer : entry.peer
      // A denial without a port is about the whole peer.
      return matchesEntry({ ...(denial.protocol === undefined ? denial : entry), peer }, denial)
    })
    if (allowing !== undefined)
      throw new CommandError(
        `!${text} expects a denial, but the entry ${allowing} allows it; the mark denies nothing, so narrow the entry`,
      )
  }
}

/** Returns whether a line is a denial that is expected. The entry of a name also stands for its lookup. */
export function isExpected(line: ReportLine, expected: readonly string[]): boolean {
  const { verdict, unit, destination } = line
  if (verdict !== 'denied') return false
  return expected.map(parse).some((entry) => {
    const { peer } = entry
    if (unit === 'lookups') return 'name' in peer && matchesName(peer.name, destination)
    return isListable(destination, 'egress') && matchesEntry(entry, parse(destination))
  })
}

/** Marks the expected denials of a report. */
export function withExpected(report: RunReport, expected: readonly string[]): RunReport {
  const mark = (line: ReportLine): ReportLine =>
    isExpected(line, expected) ? { ...line, isExpected: true } : line
  return { ...report, lines: report.lines.map(mark) }
}

/** Returns the notice for a new denial. */
export function formatDenial(job: string, line: ReportLine): string {
  const { unit, destination, offer } = line
  if (destination === '') return 'denied further destinations, which are not listed'
  const denied = `denied ${unit === 'lookups' ? 'the lookup of ' : ''}${destination}${detailsOf(line)}`
  if (offer === undefined) return denied
  const what = offer.lacksPort ? 'HTTPS' : offer.warning ? 'it without a check of the name' : 'it'
  return `${denied}; to allow ${what}, run: midonet policy add --job ${job} ${shellWord(withUsualPort(offer))}`
}
