/** What is wrong, with what to do; then how much there is, and who was refused last. */
import { linkTo } from '../address.ts'
import type { PageProps, View } from '../agent.ts'
import { counted } from '../parts.tsx'
import { RefusedTable, rangeOf, refusedIn, Unheard } from './refused.tsx'

export function Overview({ view, query }: PageProps) {
  const { hosts, topology } = view
  const [problems, range] = [problemsOf(view), rangeOf(query)]
  const refused = refusedIn(view, range)
  const figures = [
    [
      'hosts',
      `${hosts.filter(({ isAlive }) => isAlive).length} of ${hosts.length}`,
      'Agents running',
    ],
    ['networks', topology.networks.length, 'Networks'],
    ['networks', topology.containers.length, 'Containers'],
    ['refused', refused.length, `Refused in the last ${range.name}`],
  ] as const
  return (
    <>
      <h1>Overview</h1>
      {problems.length === 0 ? (
        <p class="notice good">
          <strong>All well.</strong> No host reports a problem.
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
      <Unheard view={view} />
      <div class="figures">
        {figures.map(([page, figure, name]) => (
          <a key={name} class="card" href={linkTo(page)}>
            <b>{figure.toLocaleString('en')}</b> {name}
          </a>
        ))}
      </div>
      <h2>Refused last</h2>
      <RefusedTable
        view={view}
        rows={refused.slice(0, 5)}
        empty={`Nothing was refused in the last ${range.name}.`}
      />
    </>
  )
}

/** Each once, with the hosts that have it. */
function problemsOf({ hosts }: View): readonly (readonly [string, readonly string[]])[] {
  const away = 'the agent does not run, or does not reach the store; see midonet status there'
  const found = new Map<string, readonly string[]>()
  for (const { name, isAlive, report } of hosts)
    for (const problem of isAlive ? (report?.problems ?? []) : [away])
      found.set(problem, [...(found.get(problem) ?? []), name])
  return [...found]
}
