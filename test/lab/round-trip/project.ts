/** The round trip of a Compose project. */
import { isDeepStrictEqual } from 'node:util'
import type { PolicyInForce } from '../../../api/policy.ts'
import type { ComposeVersion } from '../docker/compose.ts'
import type { ComposeFolder } from '../docker/compose-folder.ts'
import { EngineError } from '../engine.ts'
import { randomOf } from '../random.ts'
import { type Application, composeFiles, generateApplication } from './application.ts'
import { Deployment } from './deployment.ts'
import { findFailing, findPassing } from './probe.ts'
import type { RoundTripWorld } from './world.ts'

/** Observes a generated application, locks it down, and releases it. Returns the violations. */
export async function tripOfProject(
  worldFor: (hasHook: boolean) => Promise<RoundTripWorld>,
  seed: number,
  lane: number,
  versions: readonly ComposeVersion[],
): Promise<string[]> {
  const random = randomOf(seed)
  const application = generateApplication(
    random,
    `app${seed}x`,
    lane,
    random.pick(versions) ?? '1.29',
  )
  const { project, services, observedBy, isPasted, second } = application
  const world = await worldFor(services.some(({ hasHook }) => hasHook))
  const deployment = new Deployment(world, application)
  const { used, unused, denied, others } = deployment.chooseTraffic(random)
  const folder = deployment.folderOf(project)
  const files = composeFiles(application, services)
  const violations: string[] = []
  const details = [`Compose ${application.compose}: ${JSON.stringify(files)}`]
  /** Runs a command as a user who follows its advice. */
  const midonet = async (words: string) => {
    const output = await folder.must(`midonet ${words} --yes`)
    details.push(output)
    const listed = [
      ...(/^ {2}docker.compose .* up -d$/m.exec(output)?.[0].matchAll(/-f (\S+)/g) ?? []),
    ]
    if (listed.length > 0) folder.variables.COMPOSE_FILE = listed.map(([, file]) => file).join(':')
    return output
  }
  try {
    await startNeighbor(world, deployment, application)
    await folder.write(files)
    if (second?.listedIn === 'shell') folder.variables.COMPOSE_FILE = `compose.yaml:${second.name}`
    await folder.compose('up -d')
    if (observedBy === 'command') await midonet('observe')
    await deployment.attached(folder, 'first', async () => {
      const allowed = used.filter((probe) => !denied.includes(probe))
      violations.push(...(await findFailing('observed', allowed)), ...(await findPassing(denied)))
    })
    if (random.below(3) === 0) await folder.compose('down')

    const advice = isPasted ? await paste(folder, application) : await midonet('enforce')
    if (isPasted) details.push(advice)
    for (const [command] of advice.matchAll(/midonet allow -p .*/g))
      await folder.must(`${command} --yes`)
    await folder.compose('up -d')
    // Replicas share their lists, so another replica repeats the traffic.
    await deployment.attached(folder, 'last', async () => {
      violations.push(
        ...(await findFailing('enforced', [...used, ...unused])),
        ...(await findPassing(others)),
      )
    })
    violations.push(...(await findComplaints(world, project)))
    if (!isPasted) await midonet('enforce --remove')
    if (!isPasted && !isDeepStrictEqual(folder.read(), files))
      violations.push(`the files have changed: ${JSON.stringify(folder.read())}`)
  } catch (error) {
    if (!(error instanceof EngineError)) throw error
    violations.push(error.message)
  } finally {
    await deployment.remove()
  }
  return violations.length === 0 ? [] : [...violations, ...details]
}

async function startNeighbor(
  { engine }: RoundTripWorld,
  deployment: Deployment,
  application: Application,
) {
  const { shared, observedBy, second, ...rest } = application
  if (shared === undefined) return
  const { network, neighbor } = shared
  const option = `org.midonet.observe=${observedBy === 'network'}`
  await engine.mustDocker('network', 'create', '-d', 'midonet', '-o', option, network.name)
  const folder = deployment.folderOf(neighbor.project)
  await folder.write(composeFiles({ ...rest, shared, observedBy: 'label' }, [neighbor]))
  await folder.compose('up -d')
}

/** Saves the suggestion as the override, and removes the options that it names. Returns all that it has printed. */
async function paste(folder: ComposeFolder, application: Application): Promise<string> {
  const { code, stdout, stderr } = await folder.run(`midonet policy suggest ${application.project}`)
  if (code !== 0 || stderr.includes('incomplete'))
    throw new EngineError(`policy suggest: ${stderr}`)
  const edited = composeFiles(application, application.services, (service, network) =>
    stderr.includes(
      `${service.name}: Remove org.midonet.observe from the service's driver_opts on network ${network.name},`,
    ),
  )
  await folder.write({ ...edited, 'compose.override.yaml': stdout })
  return stdout + stderr
}

/** The product must enforce its lists on every network, and must not warn about them. */
async function findComplaints({ engine }: RoundTripWorld, project: string): Promise<string[]> {
  const policies = await engine.ask<PolicyInForce[]>('/policy')
  return policies
    .filter((policy) => policy.project === project)
    .flatMap(({ container, network, mode, warnings = [] }) => [
      ...(mode === 'enforce' ? [] : [`${container} has the mode ${mode} on ${network}`]),
      ...warnings.map(({ message }) => `warning: ${message}`),
    ])
}
