/** The page that lists the denied traffic of all hosts. */
import { change, linkTo, type Query } from '../address.ts'
import type { PageProps, View } from '../agent.ts'
import { Badge, Filter, matcher, Table } from '../parts.tsx'

const hour = { id: '1h', name: 'hour', minutes: 60 }
const ranges = [
  { id: '5m', name: '5 minutes', minutes: 5 },
  hour,
  { id: '24h', name: '24 hours', minutes: 24 * 60 },
  { id: '7d', name: '7 days', minutes: 7 * 24 * 60 },
]

/** Returns the time range that the query selects. */
export function rangeOf({ range }: Query): typeof hour {
  return ranges.find(({ id }) => id === range) ?? hour
}

/** Returns the connections that were denied within a time range, most recent first. */
export function deniedIn({ hosts, now }: View, { minutes }: typeof hour) {
  const since = new Date(Date.parse(now) - minutes * 60_000).toISOString()
  return hosts
    .flatMap(({ name, report }) => (report?.refused ?? []).map((flow) => ({ ...flow, host: name })))
    .filter(({ last }) => last >= since)
    .sort((a, b) => (a.last < b.last ? 1 : -1))
}

/** Renders the page. */
export function Denied({ view, query }: PageProps) {
  const [range, matches] = [rangeOf(query), matcher(query.filter)]
  const rows = deniedIn(view, range).filter(({ from, to, src, dst, protocol, port, cause, host }) =>
    matches(from, to, src, dst, protocol, port, cause, host),
  )
  const what = query.filter ? `Nothing that matches “${query.filter}”` : 'Nothing'
  return (
    <>
      <h1>Denied traffic</h1>
      <div class="fields">
        <Filter value={query.filter} hint="Name, address, port, group or host" />
        <label>
          In the last
          <select
            value={range.id}
            onChange={({ currentTarget }) => change({ range: currentTarget.value })}
          >
            {ranges.map(({ id, name }) => (
              <option key={id} value={id}>
                {name}
              </option>
            ))}
          </select>
        </label>
      </div>
      <MissingReports view={view} />
      <DeniedTable
        view={view}
        rows={rows}
        empty={`${what} was denied in the last ${range.name}.`}
      />
    </>
  )
}

/** Shows a notice for the running hosts that have not sent a report. */
export function MissingReports({ view }: { view: View }) {
  const names = view.hosts
    .filter(({ isAlive, report }) => isAlive && !report)
    .map(({ name }) => name)
  if (names.length === 0) return null
  return (
    <p class="notice">
      No report yet from {names.join(', ')}. An agent that is too old for the console never sends
      one.
    </p>
  )
}

/** Renders a table of denied connections. */
export function DeniedTable({
  view,
  rows,
  empty,
}: {
  view: View
  rows: ReturnType<typeof deniedIn>
  empty: string
}) {
  const ago = (time: string) => agoText((Date.parse(view.now) - Date.parse(time)) / 1000)
  return (
    <Table
      name="Denied traffic"
      rows={rows}
      empty={empty}
      columns={{
        From: ({ from, src }) => (
          <>
            {from}
            {src !== from && <small>{src}</small>}
          </>
        ),
        To: ({ to, dst }) => (
          <>
            {to}
            {dst !== to && <small>{dst}</small>}
          </>
        ),
        Port: ({ protocol, port }) => `${protocol} ${port || ''}`,
        Reason: ({ cause, verdict, host }) => (
          <>
            {verdict === 'observed' && <Badge tone="plain">not enforced</Badge>} {cause}
            <small>on {host}</small>
          </>
        ),
        Packets: ({ packets, first }) => (
          <>
            {packets.toLocaleString('en')}
            <small>first {ago(first)}</small>
          </>
        ),
        Last: ({ last }) => <time title={last}>{ago(last)}</time>,
        Path: ({ from, to, src, protocol, port }) => {
          const end = to.includes(':') ? `[${to}]` : to
          const target = port === 0 ? to : `${end}:${port}${protocol === 'udp' ? '/udp' : ''}`
          return src !== '' && <a href={linkTo('why', { from, to: target })}>Trace</a>
        },
      }}
    />
  )
}

function agoText(seconds: number): string {
  if (seconds < 120) return `${Math.max(0, Math.round(seconds))} s ago`
  return seconds < 7200
    ? `${Math.round(seconds / 60)} min ago`
    : `${Math.round(seconds / 3600)} h ago`
}
