/**
 * The problems that `midonet status` reports. A component returns a `Problem`, which is a code with
 * parameters, and `formatProblem` renders it. To add a problem, add an entry to the catalog of its area.
 */

import { withHostPaths } from '../files/host-path.ts'
import { escapeControls } from '../text/escape.ts'
import { agentProblems } from './agent.ts'
import { balancerProblems } from './balancer.ts'
import { bgpProblems } from './bgp.ts'
import type { ProblemOf } from './catalog.ts'
import { clusterProblems } from './cluster.ts'
import { containerProblems } from './container.ts'
import { deletionProblems } from './deletion.ts'
import { diagnosticsProblems } from './diagnostics.ts'
import { dnsProblems } from './dns.ts'
import { dockerProblems } from './docker.ts'
import { encryptionProblems } from './encryption.ts'
import { exposureProblems } from './exposure.ts'
import { forwardingProblems } from './forwarding.ts'
import { gatewayProblems } from './gateway.ts'
import { hostProblems } from './host.ts'
import { jobProblems } from './job.ts'
import { openStackProblems } from './openstack.ts'
import { shareProblems } from './shares.ts'
import { startProblems } from './start.ts'
import { storeProblems } from './store.ts'
import { storedListProblems } from './stored-list.ts'
import { verdictProblems } from './verdict.ts'
import { voterProblems } from './voter.ts'
import { vtepProblems } from './vtep.ts'

/** The areas are in the order of the status, in which a cause precedes its consequences. */
const catalog = {
  ...storeProblems,
  ...voterProblems,
  ...clusterProblems,
  ...verdictProblems,
  ...hostProblems,
  ...deletionProblems,
  ...agentProblems,
  ...forwardingProblems,
  ...shareProblems,
  ...gatewayProblems,
  ...encryptionProblems,
  ...bgpProblems,
  ...vtepProblems,
  ...openStackProblems,
  ...dnsProblems,
  ...dockerProblems,
  ...exposureProblems,
  ...containerProblems,
  ...startProblems,
  ...storedListProblems,
  ...jobProblems,
  ...balancerProblems,
  ...diagnosticsProblems,
}

/** A condition that keeps the agent or containers from working, as a code with parameters. */
export type Problem = ProblemOf<typeof catalog>

/** The stable identifier of a kind of problem. */
export type ProblemCode = Problem['code']

/** All problem codes, in alphabetical order. */
export const problemCodes = Object.keys(catalog).sort() as readonly ProblemCode[]

const ranks = new Map(Object.keys(catalog).map((code, rank) => [code, rank]))

/** Orders problems as the catalog does. */
export function compareProblems(a: Problem, b: Problem): number {
  return (ranks.get(a.code) ?? 0) - (ranks.get(b.code) ?? 0)
}

/** A rendered problem, as the status JSON contains it. */
export interface ProblemDetail {
  readonly code: ProblemCode
  readonly message: string
}

/** Returns the message for a problem as one line. */
export function formatProblem(problem: Problem): string {
  // TypeScript cannot relate the entry that a code selects to the parameters that come with that code.
  const render = catalog[problem.code] as (parameters: Problem) => string
  return escapeControls(withHostPaths(render(problem)))
}

/** Renders problems in order. A message that several components report is included once. */
export function describeProblems(problems: readonly Problem[]): readonly ProblemDetail[] {
  const codes = new Map(problems.map((problem) => [formatProblem(problem), problem.code]))
  return [...codes].map(([message, code]) => ({ code, message }))
}
