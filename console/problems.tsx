/** The problems of all hosts. */
import type { ContainerRef } from '../api/inspect-view.ts'
import type { View } from './agent.ts'
import { ContainerLink } from './links.tsx'
import { counted } from './parts.tsx'

/** Lists the problems, and the running hosts that have not sent a report. */
export function Problems({ view }: { view: View }) {
  const problems = problemsOf(view)
  const silent = view.hosts.filter(({ isAlive, report }) => isAlive && !report)
  return (
    <>
      {problems.length > 0 && (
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
      {silent.length > 0 && (
        <p class="notice">No report yet from {silent.map(({ name }) => name).join(', ')}.</p>
      )}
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
