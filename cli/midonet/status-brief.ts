/**
 * The default output of `midonet status`, sized for an 80x24 terminal: problems first, then the local
 * networks and containers. `--all` includes all hosts and truncates nothing. agent/status/status.ts formats
 * `--verbose`.
 */
import {
  duration,
  type EndpointStatus,
  formatFastPath,
  formatSessions,
  formatVteps,
  type NetworkStatus,
  networkRows,
  type Status,
  table,
} from '../../agent/status/status.ts'
import { joinLines } from '../../text/escape.ts'

const limits = { lines: 22, networks: 5, switches: 3, cell: 24, line: 80 } as const

/** Formats the status. `isAll` includes all hosts and disables truncation. */
export function formatBrief(status: Status, isAll = false): string {
  const { host, datapath, store, repairs, problems } = status
  const endpoints = status.endpoints.filter((one) => isAll || one.host === host.name)
  const networks = isAll ? status.networks : networksHere(status, endpoints)
  const [kept] = store.url.split(':')
  const head = [
    `${host.name}: ${summaryOf(status.ready, problems.length)}`,
    ...problems.map((problem) => `PROBLEM ${problem}`),
    `midonet ${status.version}, up ${duration(status.upS)}, datapath ${datapath.kind}, store ${kept}`,
    ...formatFastPath(status),
  ]
  const networkTable = table(
    ['NETWORK', 'SUBNET', 'EGRESS', 'CONTAINERS'],
    networkRows(networks).map(([name = '', subnets = '', , , egress = '', count = '']) => [
      truncate(name),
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
          `  ${isAll ? last.what : truncate(last.what, limits.line - 2)}`,
        ]
  const shown = isAll ? networkTable : shorten(networkTable, limits.networks + 1, 'networks')
  const switches = formatVteps(status.vteps)
  const gateways = [
    ...formatSessions(status.sessions),
    ...(isAll ? switches : shorten(switches, limits.switches + 2, 'switches')),
  ]
  const others = shown.length + foot.length + gateways.length
  const left = limits.lines - head.length - others - 2
  const endpointTable = tableOf(endpoints, isAll)
  return joinLines([
    ...head,
    ...(networks.length === 0 ? [] : ['', ...shown]),
    ...(endpoints.length === 0
      ? []
      : ['', ...(isAll ? endpointTable : shorten(endpointTable, Math.max(left, 4), 'containers'))]),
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
      return { ...network, endpoints: endpoints.filter((one) => one.network === name).length }
    })
}

function summaryOf(isReady: boolean, problems: number): string {
  if (problems > 0) return problems === 1 ? '1 problem' : `${problems} problems`
  return isReady ? 'no problems' : 'the agent is not ready yet'
}

/** Formats the containers as a table without empty columns. */
function tableOf(endpoints: readonly EndpointStatus[], isAll: boolean): readonly string[] {
  const columns: readonly (readonly [string, (endpoint: EndpointStatus) => string])[] = [
    ['CONTAINER', ({ container, id }) => truncate(container ?? id.slice(0, 12))],
    ['HOST', ({ host }) => (isAll ? truncate(host) : '')],
    ['NETWORK', ({ network }) => truncate(network)],
    ['ADDRESS', ({ address, mac }) => address?.split('/')[0] ?? mac],
    ['PUBLISHED', ({ published }) => published.map(shortPort).join(' ')],
    ['GROUPS', ({ groups }) => groups.join(',')],
  ]
  const filled = columns.filter(([, cell]) => endpoints.some((one) => cell(one) !== ''))
  return table(
    filled.map(([name]) => name),
    endpoints.map((endpoint) => filled.map(([, cell]) => cell(endpoint) || '-')),
  )
}

/** Shortens `0.0.0.0:8080->80/tcp` to `8080->80/tcp`. */
function shortPort(published: string): string {
  return published.replace(/^(0\.0\.0\.0|\[?::\]?):/, '')
}

function truncate(text: string, most: number = limits.cell): string {
  return text.length > most ? `${text.slice(0, most - 1)}…` : text
}

function shorten(lines: readonly string[], most: number, what: string): readonly string[] {
  if (lines.length <= most) return lines
  const kept = lines.slice(0, most - 1)
  return [...kept, `… and ${lines.length - kept.length} more ${what}; see midonet status --all`]
}
