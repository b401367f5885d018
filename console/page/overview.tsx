/** The overview page: problems, totals and recently denied traffic. */
import type { ContainerRef } from '../../api/inspect-view.ts'
import { linkTo } from '../address.ts'
import type { PageProps, View } from '../agent.ts'
import { ContainerLink } from '../links.tsx'
import { counted } from '../parts.tsx'
import { ConnectionTable, chooseConnections, Gaps, rangeOf } from '../traffic.tsx'
import { MissingReports } from './hosts.tsx'

/** Renders the page. */
export function Overview({ view, query, isStale }: PageProps) {
  const { hosts, topology } = view
  const problems = problemsOf(view)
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
      {problems.length === 0 ? (
        !isStale &&
        hosts.every(({ report }) => report) && (
          <p class="notice good">
            <strong>No problems.</strong> All hosts are healthy.
          </p>
        )
      ) : (
        <section class="notice bad">
          <h2>{counted(problems.length, 'problem')}</h2>
          <ul>
            {problems.map(([problem, where]) => (
              <li key={problem}>
                <strong>{where.join(', ')}:</strong>{' '}
                <Problem view={view} problem={problem} where={where} />
              </li>
            ))}
          </ul>
        </section>
      )}
      <MissingReports view={view} />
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

/** Renders the message of a problem, with links to the containers that it mentions. */
function Problem({
  view,
  problem,
  where,
}: {
  view: View
  problem: string
  where: readonly string[]
}) {
  const parts = problem.split(/(?<=\bcontainer )([\w.-]*\w)/).map((part, at) => {
    const isNamed = ({ name, host }: ContainerRef) => name === part && where.includes(host)
    const container = at % 2 === 1 && view.topology.containers.find(isNamed)
    return container ? <ContainerLink key={at} container={container} /> : part
  })
  return <>{parts}</>
}

/** Returns each distinct problem with the hosts that report it. */
function problemsOf({ hosts }: View): readonly (readonly [string, readonly string[]])[] {
  const agentDown =
    'the agent is not running or cannot reach the store; run midonet status on that host'
  const found = new Map<string, readonly string[]>()
  for (const { name, isAlive, report } of hosts)
    for (const problem of isAlive ? (report?.problems ?? []) : [agentDown])
      found.set(problem, [...(found.get(problem) ?? []), name])
  return [...found]
}
