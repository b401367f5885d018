/** The selection and the table of connections, which several pages share. */
import { gapTexts, nameRemark, namesOf, serviceText, verdictText } from '../api/inspect-text.ts'
import type { Connection, Peer, RecentConnections } from '../api/inspect-view.ts'
import { linkTo, type Query } from './address.ts'
import type { PageProps, View } from './agent.ts'
import { ContainerLink } from './links.tsx'
import { Badge, counted, matcher, Select, Table } from './parts.tsx'

const hour = { id: '1h', name: 'hour', minutes: 60 }
const ranges = [
  { id: '5m', name: '5 minutes', minutes: 5 },
  hour,
  { id: '24h', name: '24 hours', minutes: 24 * 60 },
  { id: '7d', name: '7 days', minutes: 7 * 24 * 60 },
]

/** The color and the sign of each verdict, so that color is never the only difference. */
const styles = {
  passed: { tone: 'good', sign: '' },
  observed: { tone: 'warning', sign: '! ' },
  refused: { tone: 'bad', sign: '✕ ' },
  fixed: { tone: 'plain', sign: '✓ ' },
} as const

/** Returns the verdict of a connection, or `fixed` for a denial that the lists would no longer make. */
export function stateOf({ verdict, isFixed }: Connection): string {
  return isFixed ? 'fixed' : verdict
}

/** Returns whether a connection is denied, or would be outside observe mode. */
export function isDenial({ verdict, isFixed }: Connection): boolean {
  return verdict !== 'passed' && !isFixed
}

/** Returns the color and the sign of a verdict or a state. */
export function styleOf(state: string) {
  return styles[state === 'passed' || state === 'observed' || state === 'fixed' ? state : 'refused']
}

/** Returns the cause of a denial. */
export function causeText({ cause, isFixed }: Connection): string {
  return isFixed ? `the lists allow it now; it was denied: ${cause}` : cause
}

/** Returns the time range that the query selects. */
export function rangeOf({ range }: Query): typeof hour {
  return ranges.find(({ id }) => id === range) ?? hour
}

function startOf(now: string, query: Query): string {
  return new Date(Date.parse(now) - rangeOf(query).minutes * 60_000).toISOString()
}

/** Returns the connections that match the query's time range, verdict and filter, latest first. */
export function chooseConnections({ traffic, now }: View, query: Query): readonly Connection[] {
  const since = startOf(now, query)
  const matches = matcher(query.filter)
  return traffic.connections.filter((connection) => {
    const { client, server, src, dst, protocol, port, cause, host, verdict, last } = connection
    const isWanted =
      !query.verdict || (query.verdict === 'allowed' ? verdict === 'passed' : isDenial(connection))
    const names = [...[client, server].map(labelOf), namesOf(connection), connection.allowedBy]
    return last >= since && isWanted && matches(names, src, dst, protocol, port, cause, host)
  })
}

/** Describes an empty result of `chooseConnections`. */
export function noConnections(query: Query): string {
  const verdict = query.verdict ? `${query.verdict === 'allowed' ? 'allowed' : 'denied'} ` : ''
  const filter = query.filter ? ` that matches “${query.filter}”` : ''
  return `There was no ${verdict}traffic${filter} in the last ${rangeOf(query).name}.`
}

/** Renders the fields that select the verdict and the time range. */
export function TrafficFields({ query }: { query: Query }) {
  return (
    <>
      <Select
        label="Verdict"
        name="verdict"
        value={query.verdict}
        options={[
          ['', 'All'],
          ['allowed', 'Allowed'],
          ['denied', 'Denied'],
        ]}
      />
      <RangeField query={query} />
    </>
  )
}

/** Renders the field that selects the time range. */
export function RangeField({ query }: { query: Query }) {
  return (
    <Select
      label="In the last"
      name="range"
      value={rangeOf(query).id}
      options={ranges.map(({ id, name }) => [id, name])}
    />
  )
}

/** Shows a notice if connections are missing from a list. */
export function Incomplete({ traffic }: { traffic: RecentConnections }) {
  const { incompleteHosts: hosts, moreConnections: more } = traffic
  if (hosts.length === 0 && more === 0) return null
  return (
    <p class="hint">
      {more > 0 && `Not shown: ${counted(more, 'older flow')}. `}
      {hosts.length > 0 && `The traffic of ${hosts.join(', ')} may be incomplete. `}
      Run <code>midonet flows</code> on a host for its full list.
    </p>
  )
}

/** Shows the times within the query's range in which connections may not have been recorded. */
export function Gaps({ view: { traffic, now }, query }: PageProps) {
  const since = startOf(now, query)
  const texts = gapTexts((traffic.gaps ?? []).filter(({ last = now }) => last >= since))
  if (texts.length === 0) return null
  return (
    <ul class="hint gaps" aria-label="Gaps in the record">
      {texts.map((text) => (
        <li key={text}>{text}</li>
      ))}
    </ul>
  )
}

/** Renders a table of connections. */
export function ConnectionTable({
  now,
  rows,
  empty,
}: {
  now: string
  rows: readonly Connection[]
  empty: string
}) {
  return (
    <Table
      name="Connections"
      kind="flows"
      rows={rows}
      empty={empty}
      columns={{
        From: ({ client, src }) => <PeerName peer={client} address={src} />,
        To: (flow) => <ServerName flow={flow} />,
        Port: serviceText,
        Verdict: (flow) => (
          <>
            <Badge tone={styleOf(stateOf(flow)).tone}>
              {styleOf(stateOf(flow)).sign}
              {verdictText(flow)}
            </Badge>
            {flow.cause && <small>{`${causeText(flow)}, on ${flow.host}`}</small>}
            {flow.allowedBy && <small>by {flow.allowedBy}</small>}
          </>
        ),
        Packets: ({ packets }) => packets.toLocaleString('en'),
        Last: ({ last }) => (
          <time title={last}>{agoText((Date.parse(now) - Date.parse(last)) / 1000)}</time>
        ),
        Path: ({ client, server, from, src, dst, dnsNames, protocol, port }) => {
          // In a trace, `host` is the console's host, which need not be that of the flow.
          if (src === '' || client.type === 'host' || server.type === 'host') return null
          const to = server.type === 'container' ? server.name : dst || dnsNames?.[0]
          if (to === undefined) return null
          const end = to.includes(':') ? `[${to}]` : to
          const target = port === 0 ? to : `${end}:${port}${protocol === 'udp' ? '/udp' : ''}`
          return <a href={linkTo('why', { from, to: target })}>Trace</a>
        },
      }}
    />
  )
}

function labelOf({ type, name }: Peer): string {
  if (type === 'host') return `host ${name}`
  return type === 'outside' || type === 'gateway' ? type : name
}

/** An outside server appears under the name that its client has sent, or else under those that it has looked up. */
function ServerName({ flow }: { flow: Connection }) {
  const { server, to, dst, protocol } = flow
  const names = protocol === 'dns' ? to : namesOf(flow).join(' or ')
  const withRemark = (text: string) => [text, nameRemark(flow)].filter(Boolean).join(', ')
  if (names === '' || server.type !== 'outside')
    return (
      <>
        <PeerName peer={server} address={dst} />
        {withRemark(names) && <small>{withRemark(names)}</small>}
      </>
    )
  return (
    <>
      <span>{names}</span>
      <small>{protocol === 'dns' ? 'lookup' : withRemark(dst)}</small>
    </>
  )
}

function PeerName({ peer, address }: { peer: Peer; address: string }) {
  const name = labelOf(peer)
  return (
    <>
      {peer.type === 'container' ? (
        <ContainerLink container={peer} />
      ) : peer.type === 'balancer' ? (
        <a href={linkTo('balancers')}>{name}</a>
      ) : (
        name
      )}
      {address !== name && <small>{address}</small>}
    </>
  )
}

function agoText(seconds: number): string {
  if (seconds < 120) return `${Math.max(0, Math.round(seconds))} s ago`
  return seconds < 7200
    ? `${Math.round(seconds / 60)} min ago`
    : `${Math.round(seconds / 3600)} h ago`
}
