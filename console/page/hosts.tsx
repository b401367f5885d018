/** The page that shows agents, tunnels, BGP sessions and hardware VTEPs. */
import type { HostView } from '../../api/console-view.ts'
import type { PageProps } from '../agent.ts'
import { Badge, counted, Table } from '../parts.tsx'
import { Problems } from '../problems.tsx'

/** Renders the page. */
export function Hosts({ view }: PageProps) {
  const tunnels = view.hosts.flatMap(({ name, report }) =>
    (report?.tunnels ?? []).map((tunnel) => ({ ...tunnel, from: name })),
  )
  return (
    <>
      <h1>Hosts</h1>
      <Problems view={view} />
      <Table
        name="Hosts"
        rows={view.hosts}
        empty="No hosts are registered."
        columns={{
          Host: ({ name }) => name,
          Agent: (host) => <Agent {...host} />,
          Underlay: ({ addresses }) => addresses.join(', '),
          Encryption: ({ encrypt }) => encrypt,
          Version: ({ report }) => report?.version,
          Datapath: ({ report }) => report?.datapath,
          Store: ({ report }) => report?.store,
        }}
      />
      <h2>Tunnels</h2>
      <Table
        name="Tunnels"
        rows={tunnels.sort((a, b) => Number(a.isUp) - Number(b.isUp) || b.mtu - a.mtu)}
        empty="No tunnels exist. To connect other hosts, run: midonet cluster init"
        columns={{
          From: ({ from }) => from,
          To: ({ to }) => to,
          State: ({ isUp, mtu }) => (
            <Badge tone={isUp && mtu === 0 ? 'good' : 'bad'}>
              {!isUp ? 'down' : mtu === 0 ? 'up' : `path MTU ${mtu}`}
            </Badge>
          ),
        }}
      />
      <Encryption view={view} />
      <Gateways view={view} />
    </>
  )
}

/** Only a report without problems makes a host green. */
function Agent({ isAlive, report }: HostView) {
  const count = report?.problems.length
  if (!isAlive) return <Badge tone="bad">down</Badge>
  if (count === undefined) return <Badge tone="plain">no report</Badge>
  if (count === 0) return <Badge tone="good">running</Badge>
  return <Badge tone="bad">running, {counted(count, 'problem')}</Badge>
}

const peerStates = {
  encrypted: 'encrypted',
  connecting: 'no session',
  clear: 'not encrypted',
  'no-key': 'no key',
} as const

/** Shows the WireGuard peers of the host that serves the console. */
function Encryption({ view: { encryption } }: Pick<PageProps, 'view'>) {
  if (encryption === undefined) return null
  return (
    <>
      <h2>Encryption from this host</h2>
      {encryption.warnings.map((warning) => (
        <p key={warning} class="notice">
          {warning}
        </p>
      ))}
      <Table
        name="Encryption"
        rows={encryption.peers}
        empty="There are no other hosts."
        columns={{
          To: ({ host }) => host,
          State: ({ state }) => (
            <Badge tone={state === 'encrypted' ? 'good' : 'bad'}>{peerStates[state]}</Badge>
          ),
          Endpoint: ({ endpoint }) => endpoint,
          Handshake: ({ handshakeAgeS: age }) => (age === undefined ? 'never' : `${age} s ago`),
        }}
      />
    </>
  )
}

function Gateways({ view: { hosts, switches } }: Pick<PageProps, 'view'>) {
  return (
    <>
      <h2>BGP</h2>
      <Table
        name="BGP"
        rows={hosts.flatMap(({ name, report }) =>
          (report?.sessions ?? []).map((session) => ({ ...session, host: name })),
        )}
        empty="No router has a BGP peer."
        columns={{
          Router: ({ router }) => router,
          Host: ({ host }) => host,
          Peer: ({ peer }) => peer,
          State: ({ state }) => (
            <Badge tone={/^established$/i.test(state) ? 'good' : 'bad'}>{state}</Badge>
          ),
          Routes: ({ received, advertised }) => `${received} received, ${advertised} advertised`,
        }}
      />
      <h2>Hardware switches</h2>
      <Table
        name="Hardware switches"
        rows={switches}
        empty="No switch has been added."
        columns={{
          Switch: ({ name }) => name,
          State: ({ controller }) => (
            <Badge tone={controller ? 'good' : 'bad'}>
              {controller ? `connected to ${controller}` : 'disconnected'}
            </Badge>
          ),
          Bindings: ({ bindings }) => bindings,
          MACs: ({ localMacs, remoteMacs }) => `${localMacs} learned, ${remoteMacs} advertised`,
          Problems: ({ problems }) => problems.join('. ') || 'none',
        }}
      />
    </>
  )
}
