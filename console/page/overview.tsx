/** The overview page: problems, totals and recently denied traffic. */
import { linkTo } from '../address.ts'
import type { PageProps, View } from '../agent.ts'
import { counted } from '../parts.tsx'
import { DeniedTable, deniedIn, MissingReports, rangeOf } from './denied.tsx'

/** Renders the page. */
export function Overview({ view, query }: PageProps) {
  const { hosts, topology } = view
  const [problems, range] = [problemsOf(view), rangeOf(query)]
  const denied = deniedIn(view, range)
  const figures = [
    [
      'hosts',
      `${hosts.filter(({ isAlive }) => isAlive).length} of ${hosts.length}`,
      'Agents running',
    ],
    ['networks', topology.networks.length, 'Networks'],
    ['networks', topology.containers.length, 'Containers'],
    ['refused', denied.length, `Denied in the last ${range.name}`],
  ] as const
  return (
    <>
      <h1>Overview</h1>
      {problems.length === 0 ? (
        <p class="notice good">
          <strong>No problems.</strong> All hosts are healthy.
        </p>
      ) : (
        <section class="notice bad">
          <h2>{counted(problems.length, 'problem')}</h2>
          <ul>
            {problems.map(([problem, where]) => (
              <li key={problem}>
                <strong>{where.join(', ')}:</strong> {problem}
              </li>
            ))}
          </ul>
        </section>
      )}
      <MissingReports view={view} />
      <div class="figures">
        {figures.map(([page, figure, name]) => (
          <a key={name} class="card" href={linkTo(page)}>
            <b>{figure.toLocaleString('en')}</b> {name}
          </a>
        ))}
      </div>
      <h2>Recently denied</h2>
      <DeniedTable
        view={view}
        rows={denied.slice(0, 5)}
        empty={`Nothing was denied in the last ${range.name}.`}
      />
    </>
  )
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
