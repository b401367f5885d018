/** The text forms of the report of a run. */
import { quote } from 'shlex'
import type { ReportLine, RunReport } from '../../api/report.ts'
import { escapeControls } from '../../text/escape.ts'
import { table } from '../../text/table.ts'
import { type AllowingList, listFor } from '../../traffic/entries.ts'

/** The exit statuses that describe a report. */
export const reportStatus = { clean: 0, denied: 1, incomplete: 3 } as const

const denialRemarks = {
  seen: 'TLS server name',
  missing: 'no TLS server name',
  silent: 'too many connections',
} as const

/** Returns the exit status for a report. An incomplete record may lack a denial. */
export function statusOf({ lines, isComplete }: RunReport): number {
  if (lines.some(({ verdict, isExpected }) => verdict === 'denied' && !isExpected))
    return reportStatus.denied
  return isComplete ? reportStatus.clean : reportStatus.incomplete
}

/** Returns a line for each destination, and the reasons for which the record is incomplete. */
export function formatTraffic(report: RunReport): readonly string[] {
  const rows = shownLines(report).map((line) => [
    line.verdict,
    line.destination || (line.unit === 'lookups' ? 'other names' : 'other destinations'),
    `${countOf(line)}${detailsOf(line)}`,
  ])
  return [
    ...(rows.length === 0 ? ['no connections or lookups'] : table(['', '', ''], rows).slice(1)),
    ...report.notes.map(({ message }) => `the record is incomplete: ${message}`),
  ]
}

/** Returns the output of `midonet policy report`. */
export function formatReport(report: RunReport): string {
  const { container, id, started, ended, isComplete } = report
  const name = escapeControls(container || id.slice(0, 12))
  const time = (text: string) => text.replace(/\.\d+Z$/, 'Z')
  const period =
    ended === undefined
      ? `has run since ${time(started)}`
      : `ran from ${time(started)} to ${time(ended)}`
  const lines = [`${name} ${period}`, ...formatTraffic(report)]
  return [...lines, ...(isComplete ? ['the record is complete'] : [])].join('\n')
}

/** Returns the `--allow` options for the traffic that has passed. */
export function formatAllowOptions(report: RunReport): readonly string[] {
  const { entries, notes } = listOfRun(report)
  const options = entries.map((entry) => `  --allow ${quote(entry)}`)
  const remarks = notes.map(({ message }) => `note: ${message}`)
  if (options.length === 0) return [...remarks, 'the job needs no --allow option']
  const last = options.length - 1
  return [
    ...remarks,
    'to allow what the job used:',
    ...options.map((option, at) => (at < last ? `${option} \\` : option)),
  ]
}

/** Returns the entries for the traffic that has passed, one on each line, as a list file. */
export function formatListFile(report: RunReport): string {
  const { entries, notes } = listOfRun(report)
  const comments = [
    `Used by ${report.container || 'a container'} in its run of ${report.started.slice(0, 10)}. Review the entries.`,
    ...report.notes.map(({ message }) => `Incomplete: ${message}.`),
    ...notes.map(({ message }) => message),
  ]
  const lines = [
    ...comments.map((text) => `# ${text}`),
    ...(entries.length > 0 ? entries : ['none']),
  ]
  return `${lines.map(escapeControls).join('\n')}\n`
}

function listOfRun({ lines, searchDomains }: RunReport): AllowingList {
  const passed = lines.filter(({ verdict }) => verdict !== 'denied')
  return listFor('egress', {
    entries: passed.flatMap(({ serverName, entries }) => (serverName === 'silent' ? [] : entries)),
    silent: passed.flatMap(({ serverName, entries }) => (serverName === 'silent' ? entries : [])),
    lookups: passed.flatMap(({ unit, destination }) => (unit === 'lookups' && destination) || []),
    search: searchDomains,
  })
}

/** A lookup that has passed is implied by the traffic to its name. */
function shownLines({ lines }: RunReport): readonly ReportLine[] {
  const traffic = lines.filter(({ unit }) => unit !== 'lookups')
  const peers = new Set(
    traffic.flatMap(({ destination, entries }) => [destination, ...entries]).map(peerOf),
  )
  const isImplied = ({ unit, verdict, destination }: ReportLine) =>
    unit === 'lookups' && verdict !== 'denied' && destination !== '' && peers.has(destination)
  return lines.filter((line) => !isImplied(line))
}

function peerOf(entry: string): string {
  return entry.replace(/[:/].*/, '')
}

function countOf({ count, unit }: ReportLine): string {
  return `${count} ${count === 1 ? unit.slice(0, -1) : unit}`
}

/** Returns the sender of a line and the remarks on it, with a leading space. */
export function detailsOf(line: ReportLine): string {
  const { service, cause, isExpected } = line
  const why = isExpected ? 'expected' : cause
  return `${service ? ` of service ${service}` : ''}${remarkOf(line)}${why ? ` (${why})` : ''}`
}

function remarkOf({ verdict, destination, serverName, dnsNames }: ReportLine): string {
  const others = dnsNames?.filter((name) => name !== peerOf(destination)) ?? []
  const remarks = [
    ...(verdict === 'denied' && serverName !== undefined ? [denialRemarks[serverName]] : []),
    ...(verdict !== 'denied' && serverName === 'silent' ? ['no data'] : []),
    ...(verdict !== 'denied' && dnsNames !== undefined ? ['by lookup'] : []),
    ...(others.length > 0 ? [`same address as ${others.join(', ')}`] : []),
  ]
  return remarks.length === 0 ? '' : ` (${remarks.join('; ')})`
}
