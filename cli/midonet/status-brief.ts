/**
 * The default output of `midonet status`: problems first, then the local networks and containers. On a terminal it
 * is shortened to fit 80x24 characters. diagnostics/status/status.ts formats `--verbose`.
 */

import {
  type EndpointStatus,
  formatEncryption,
  formatFlowStateVips,
  formatIdleMembers,
  formatMemory,
  formatSessions,
  formatVips,
  formatVteps,
  type NetworkStatus,
  networkRows,
  type Status,
} from '../../diagnostics/status/status.ts'
import { duration } from '../../text/duration.ts'
import { joinLines } from '../../text/escape.ts'
import { table } from '../../text/table.ts'

const limits = { lines: 22, networks: 5, switches: 3, vips: 3, cell: 24, line: 80 } as const

/** The extent of the output. */
export interface BriefOptions {
  /** Includes the containers of all hosts. */
  readonly isAll?: boolean
  /** Shortens long lists and names to fit one screen. */
  readonly isShort?: boolean
}

/** Formats the status. */
export function formatBrief(
  status: Status,
  { isAll = false, isShort = false }: BriefOptions = {},
): string {
  const cut = (text: string, most: number = limits.cell) => (isShort ? truncate(text, most) : text)
  const cutLines = (lines: readonly string[], most: number, what: string) =>
    isShort ? shorten(lines, most, what) : lines
  const { host, datapath, store, repairs, problems } = status
  const endpoints = status.endpoints.filter((endpoint) => isAll || endpoint.host === host.name)
  if (isShort)
    endpoints.sort((a, b) =>
      (a.container ?? '').localeCompare(b.container ?? '', 'en', { numeric: true }),
    )
  const networks = isAll ? status.networks : networksHere(status, endpoints)
  const [kept] = store.url.split(':')
  const head = [
    `${host.name}: ${summaryOf(status.ready, problems.length)}`,
    ...problems.map((problem) => `PROBLEM ${problem}`),
    ...(status.notes ?? []).map((note) => `NOTE ${note}`),
    `midonet ${status.version}, up ${duration(status.upS)}, datapath ${datapath.kind}, store ${kept}`,
    ...formatMemory(status),
    ...formatEncryption(status),
  ]
  const networkTable = table(
    ['NETWORK', 'SUBNET', 'EGRESS', 'CONTAINERS'],
    networkRows(networks).map(([name = '', subnets = '', , , egress = '', count = '']) => [
      cut(name),
      subnets,
      egress,
      count,
    ]),
  )
  const last = repairs.at(-1)
  const foot =
    last === undefined
      ? []
      : [
          '',
          `Repairs: ${repairs.length}. The latest was at ${last.time.slice(11, 19)} UTC:`,
          `  ${cut(last.what, limits.line - 2)}`,
        ]
  const shown = cutLines(networkTable, limits.networks + 1, 'networks')
  const gateways = [
    ...cutLines(formatVips(status.vips), limits.vips + 2, 'VIPs'),
    ...cutLines(formatIdleMembers(status.vips), limits.vips, 'pools'),
    ...cutLines(formatFlowStateVips(status.vips), limits.vips, 'load balancers'),
    ...formatSessions(status.sessions),
    ...cutLines(formatVteps(status.vteps), limits.switches + 2, 'switches'),
  ]
  const others = shown.length + foot.length + gateways.length
  const left = limits.lines - head.length - others - 2
  const endpointTable = tableOf(endpoints, { isAll, isShort }, cut)
  return joinLines([
    ...head,
    ...(networks.length === 0 ? [] : ['', ...shown]),
    ...(endpoints.length === 0
      ? []
      : ['', ...cutLines(endpointTable, Math.max(left, 4), 'containers')]),
    ...gateways,
    ...foot,
  ])
}

/** Returns the local and the cluster-wide networks, each with its number of local containers. */
function networksHere(
  { networks, host }: Status,
  endpoints: readonly EndpointStatus[],
): readonly NetworkStatus[] {
  return networks
    .filter((network) => network.host === undefined || network.host === host.id)
    .map((network) => {
      const name = network.name ?? network.id.slice(0, 12)
      return {
        ...network,
        endpoints: endpoints.filter((endpoint) => endpoint.network === name).length,
      }
    })
}

function summaryOf(isReady: boolean, problems: number): string {
  if (problems > 0) return problems === 1 ? '1 problem' : `${problems} problems`
  return isReady ? 'no problems' : 'the agent is not ready yet'
}

/** Formats the containers as a table without empty columns. */
function tableOf(
  endpoints: readonly EndpointStatus[],
  { isAll, isShort }: BriefOptions,
  cut: (text: string) => string,
): readonly string[] {
  const columns: readonly (readonly [string, (endpoint: EndpointStatus) => string])[] = [
    ['CONTAINER', ({ container, id }) => cut(container ?? id.slice(0, 12))],
    ['HOST', ({ host }) => (isAll ? cut(host) : '')],
    ['NETWORK', ({ network }) => cut(network)],
    ['ADDRESS', ({ address, address6, mac }) => (address ?? address6)?.split('/')[0] ?? mac],
    ['PUBLISHED', ({ published }) => published.map(shortPort).join(' ')],
    ['GROUPS', ({ groups }) => groups.join(',')],
    // Scripts read the columns of a pipe.
    ['POLICY', ({ policy = '' }) => (isShort ? policy : '')],
  ]
  const filled = columns.filter(([, cell]) => endpoints.some((endpoint) => cell(endpoint) !== ''))
  return table(
    filled.map(([name]) => name),
    endpoints.map((endpoint) => filled.map(([, cell]) => cell(endpoint) || '-')),
  )
}

/** Shortens `0.0.0.0:8080->80/tcp` to `8080->80/tcp`. */
function shortPort(published: string): string {
  return published.replace(/^(0\.0\.0\.0|\[?::\]?):/, '')
}

function truncate(text: string, most: number): string {
  return text.length > most ? `${text.slice(0, most - 1)}…` : text
}

function shorten(lines: readonly string[], most: number, what: string): readonly string[] {
  if (lines.length <= most) return lines
  const kept = lines.slice(0, most - 1)
  return [...kept, `… and ${lines.length - kept.length} more ${what}; see midonet status --all`]
}
