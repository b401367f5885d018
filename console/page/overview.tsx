/** The overview page: problems, totals and recently denied traffic. */
import { linkTo } from '../address.ts'
import type { PageProps } from '../agent.ts'
import { Problems } from '../problems.tsx'
import { ConnectionTable, chooseConnections, Gaps, rangeOf } from '../traffic.tsx'

/** Renders the page. */
export function Overview({ view, query, isStale }: PageProps) {
  const { hosts, topology } = view
  const range = rangeOf(query)
  const denied = chooseConnections(view, { range: range.id, verdict: 'denied' })
  const figures = [
    [
      linkTo('hosts'),
      `${isStale ? '?' : hosts.filter(({ isAlive }) => isAlive).length} of ${hosts.length}`,
      'Agents running',
    ],
    [
      linkTo('networks'),
      topology.networks.length,
      topology.networks.length === 1 ? 'Network' : 'Networks',
    ],
    [linkTo('networks'), topology.containers.length, 'Containers'],
    [linkTo('flows', { verdict: 'denied' }), denied.length, `Denied in the last ${range.name}`],
  ] as const
  return (
    <>
      <h1>Overview</h1>
      {!isStale &&
        hosts.every(({ isAlive, report }) => isAlive && report?.problems.length === 0) && (
          <p class="notice good">
            <strong>No problems.</strong> All hosts are healthy.
          </p>
        )}
      <Problems view={view} />
      <div class="figures">
        {figures.map(([link, figure, name]) => (
          <a key={name} class="card" href={link}>
            <b>{figure.toLocaleString('en')}</b> {name}
          </a>
        ))}
      </div>
      <h2>Recently denied</h2>
      <Gaps view={view} query={query} />
      <ConnectionTable
        now={view.now}
        rows={denied.slice(0, 5)}
        empty={`Nothing was denied in the last ${range.name}.`}
      />
    </>
  )
}
