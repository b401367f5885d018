/** The round trip of a Compose project. */
import type { PolicyInForce } from '../../../api/policy.ts'
import type { ComposeVersion } from '../docker/compose.ts'
import { EngineError } from '../engine.ts'
import { randomOf } from '../random.ts'
import { composeFile, generateApplication, observeFile } from './application.ts'
import { Deployment } from './deployment.ts'
import { findFailing, findPassing } from './probe.ts'
import type { RoundTripWorld } from './world.ts'

/** Observes a generated application, and starts it with the suggestion. Returns the violations. */
export async function tripOfProject(
  world: RoundTripWorld,
  seed: number,
  lane: number,
  versions: readonly ComposeVersion[],
): Promise<string[]> {
  const { engine } = world
  const random = randomOf(seed)
  const application = generateApplication(
    random,
    `app${seed}x`,
    lane,
    random.pick(versions) ?? '1.29',
  )
  const { project, services, shared, observedBy } = application
  const deployment = new Deployment(world, application)
  const { used, others } = deployment.chooseTraffic(random)
  const violations: string[] = []
  const details = [`Compose ${application.compose}: ${composeFile(application, services)}`]
  try {
    if (shared !== undefined) {
      const { network, neighbor } = shared
      const option = `org.midonet.observe=${observedBy === 'network'}`
      await engine.mustDocker('network', 'create', '-d', 'midonet', '-o', option, network.name)
      deployment.write(
        neighbor.project,
        'compose.yaml',
        composeFile({ ...application, observedBy: 'label' }, [neighbor]),
      )
      await deployment.compose(neighbor.project, 'up -d')
    }
    deployment.write(project, 'compose.yaml', composeFile(application, services))
    deployment.write(project, 'observe.yaml', observeFile(application))
    await deployment.compose(
      project,
      observedBy === 'file' ? '-f compose.yaml -f observe.yaml up -d' : 'up -d',
    )
    violations.push(...(await deployment.attached('first', () => findFailing('observed', used))))
    if (random.below(3) === 0) await deployment.compose(project, 'down')

    const { code, stdout, stderr } = await engine.midonet('policy', 'suggest', project)
    details.push(stdout)
    if (code !== 0 || stderr.includes('incomplete'))
      throw new EngineError(`policy suggest: ${stderr}`)
    deployment.write(project, 'compose.override.yaml', stdout)
    const edited = composeFile(application, services, (service, network) =>
      stderr.includes(
        `${service.name}: Remove org.midonet.observe from the service's driver_opts on network ${network.name},`,
      ),
    )
    deployment.write(project, 'compose.yaml', edited)
    await deployment.compose(project, 'up -d')
    // Replicas share their lists, so another replica repeats the traffic.
    await deployment.attached('last', async () => {
      violations.push(...(await findFailing('enforced', used)), ...(await findPassing(others)))
    })
    violations.push(...(await findComplaints(world, project)))
  } catch (error) {
    if (!(error instanceof EngineError)) throw error
    violations.push(error.message)
  } finally {
    await deployment.remove()
  }
  return violations.length === 0 ? [] : [...violations, ...details]
}

/** The product must enforce its suggestion on every network, and must not warn about it. */
async function findComplaints({ engine }: RoundTripWorld, project: string): Promise<string[]> {
  const policies = await engine.ask<PolicyInForce[]>('/policy')
  return policies
    .filter((policy) => policy.project === project)
    .flatMap(({ container, network, mode, warnings = [] }) => [
      ...(mode === 'enforce' ? [] : [`${container} has the mode ${mode} on ${network}`]),
      ...warnings.map(({ message }) => `warning: ${message}`),
    ])
}
