/** The round trip of a job of `midonet run`. */
import { once } from 'node:events'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import type { RunReport } from '../../../api/report.ts'
import { built } from '../../../packaging/project.ts'
import { type Engine, EngineError, image } from '../engine.ts'
import { randomOf } from '../random.ts'
import { Client, chooseTraffic, externalProbes, findFailing, findPassing } from './probe.ts'
import type { RoundTripWorld } from './world.ts'

const midonet = `${process.execPath} ${join(built, 'bundle/cli.js')}`

/** Runs a job for as long as `work` takes. A shell reads `options`, as it does when a user pastes them. */
export async function duringJob(
  engine: Engine,
  name: string,
  options: string,
  work: () => Promise<void>,
) {
  const job = `--name ${name} -i ${image} sh -c 'echo ready; cat'`
  const child = engine.spawn('sh', '-c', `exec ${midonet} run ${options} -- ${job}`)
  if (!child.stdout || !child.stderr) throw new EngineError('the job has no pipes')
  const summary = text(child.stderr)
  const closed = once(child, 'close')
  await Promise.race([once(child.stdout, 'data'), closed])
  if (child.exitCode !== null) throw new EngineError(`midonet run ${options}: ${await summary}`)
  try {
    await work()
  } finally {
    child.stdin?.end()
    await closed
  }
  const [code] = await closed
  return { code: Number(code ?? 255), summary: await summary }
}

/** Returns the options that the summary of an observed job ends with. */
export function printedOptions(summary: string): string {
  return summary.split('to allow what the job used:\n')[1]?.trim() ?? ''
}

/** Observes a generated job, and repeats it with one of the three forms of its list. Returns the violations. */
export async function tripOfJob({ engine }: RoundTripWorld, seed: number): Promise<string[]> {
  const random = randomOf(seed)
  const name = `job${seed}`
  const file = `/run/${name}.list`
  let client: Client
  const { used, others } = chooseTraffic(
    random,
    externalProbes('the job', () => client),
  )
  const violations: string[] = []
  const run = (container: string, options: string, work: () => Promise<string[]>) =>
    duringJob(engine, container, options, async () => {
      client = new Client(container, await engine.namespaceOf(container))
      violations.push(...(await work().finally(() => client.close())))
    })
  const { summary } = await run(name, `--observe --save-list ${file}`, () =>
    findFailing('observed', used),
  )
  const form = random.pick(['options', 'saved', 'report'])
  if (form === 'report') await engine.sh(`${midonet} policy report ${name} --list >${file}`)
  if (form !== 'options') await engine.sh(`${midonet} policy set ${name} --file ${file}`)
  const options = form === 'options' ? printedOptions(summary) : `--allow @${name}`
  await run(`${name}-again`, options, async () => {
    const failing = await findFailing('enforced', used)
    const { lines } = await engine.ask<RunReport>(`/policy/report?container=${name}-again`)
    const denied = lines.filter(({ verdict }) => verdict === 'denied')
    return [
      ...failing,
      ...denied.map(({ destination }) => `the report has a denial of ${destination}`),
      ...(await findPassing(others)),
    ]
  })
  return violations.length === 0 ? [] : [...violations, summary]
}
