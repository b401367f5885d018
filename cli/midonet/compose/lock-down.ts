/** The commands `midonet observe` and `midonet enforce`. */
import { policyOptionNames } from '../../../names/option-names.ts'
import { directions } from '../../../topology/policy/entry.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { CommandError } from '../error.ts'
import { changeFor, checkChange } from './change.ts'
import { type Coverage, coverageOf } from './coverage.ts'
import { deploy, type Session } from './deploy.ts'
import { counted, say } from './dialog.ts'
import { keepDiscovery } from './discovery.ts'
import { isStarted, serviceOf } from './docker.ts'
import {
  declare,
  labelling,
  listsOf,
  modeOf,
  networksWithOption,
  observing,
  readPlan,
} from './lists.ts'
import { formatLists, formatNotes } from './plan-view.ts'
import { needsName, type Project, unmarkedFiles } from './project.ts'
import { shown } from './user-file.ts'

/** Moves a project to the driver, and lets it run in observe mode. `open` are the values of `--unfiltered`. */
export async function observe(session: Session, open: readonly string[]): Promise<void> {
  const { project } = session
  const coverage = requireCoverage(project, open)
  const discovery = await keepDiscovery(project, coverage)
  const change = await changeFor(project, [
    ...coverage.intents,
    ...observing(project, coverage, true),
    ...discovery.intents,
  ])
  const enforced = [...coverage.services.keys()].filter(
    (name) => hasList(project, name) && modeOf(project.config.services[name]) !== 'observe',
  )
  const opening = `This opens ${enforced.join(', ')}: the lists stay, but deny nothing until you run midonet enforce.`
  const notes = [
    ...coverage.notes,
    ...discovery.notes,
    ...describeHooks(project, coverage),
    ...(enforced.length > 0 ? [opening] : []),
  ]
  if (await deploy(session, change, coverage.services, notes))
    say(
      `${share(project, coverage)} observed. Use the application, then run:`,
      `  midonet enforce${optionsOf(project)}`,
    )
}

/** Adds what a project was seen to do to its lists, and ends observe mode. */
export async function enforce(session: Session, open: readonly string[]): Promise<void> {
  const { client, project } = session
  const coverage = requireCoverage(project, open)
  const request = {
    project: project.name,
    observed: true,
    services: declare(project, coverage.services.keys()),
  }
  const plan = await readPlan(client, request)
  const own = plan.services.filter(
    (one) => one.project === project.name && coverage.services.has(one.name),
  )
  const unknown = own
    .filter(({ name, hasRun }) => !hasRun && !hasList(project, name))
    .map(({ name }) => name)
  const running = unknown.filter((name) =>
    project.containers.some((one) => serviceOf(one) === name && isStarted(one)),
  )
  if (running.length > 0 || unknown.length === own.length)
    throw new CommandError(
      `${unknown.length === own.length ? `project ${project.name}` : running.join(', ')} has not been observed, ` +
        `so all its connections would be denied; first run: midonet observe${optionsOf(project)}`,
    )
  const planned = {
    ...plan,
    services: plan.services.filter((one) => one.project !== project.name || own.includes(one)),
  }
  const change = await changeFor(project, [
    ...coverage.intents,
    ...observing(project, coverage, false),
    ...labelling(project, planned),
  ])
  for (const line of formatLists(own)) console.log(line)
  const notes = [...formatNotes(planned), ...coverage.notes, ...describeOptions(project, coverage)]
  if (await deploy(session, change, coverage.services, notes))
    say(`${share(project, coverage)} enforced.`)
}

/** Takes out what the commands have added. */
export async function remove(session: Session): Promise<void> {
  const { project } = session
  const change = await checkChange(project, unmarkedFiles(project))
  if (change.texts.size === 0)
    throw new CommandError(
      `the files of ${project.name} have no line of these commands; remove your own labels by hand`,
    )
  const after = { ...project, config: change.config }
  const kept = Object.keys(change.config.services).filter((name) => hasList(after, name))
  const notes =
    kept.length > 0 ? [`The lists that you have written for ${kept.join(', ')} stay.`] : []
  if (await deploy(session, change, new Map(), notes))
    say(`${project.name} is as it was before midonet observe.`)
}

function requireCoverage(project: Project, open: readonly string[]): Coverage {
  const coverage = coverageOf(project, open)
  if (coverage.services.size > 0) return coverage
  throw new CommandError(
    [`no service of ${project.name} can have a policy.`, ...coverage.notes].join('\n'),
  )
}

function hasList({ config }: Project, name: string): boolean {
  return Object.keys(listsOf(config, name)).length > 0
}

function share({ containers }: Project, { covered, total }: Coverage): string {
  const verb = containers.length === 0 ? 'will be' : covered === 1 ? 'is' : 'are'
  return `${covered} of ${counted(total, 'service')} ${verb}`
}

function optionsOf(project: Project): string {
  const files = project.isStack
    ? project.list.paths.slice(0, 1).map((path) => ` -f ${shown(path)}`)
    : []
  return needsName(project) ? ` -p ${project.name}${files.join('')}` : ''
}

function describeHooks({ config, compose }: Project, { services }: Coverage): readonly string[] {
  const hooked = [...services.keys()].filter((name) => config.services[name]?.pre_start?.length)
  if (hooked.length === 0 || compose.passesDnsToHooks) return []
  return [
    `The pre_start hook of ${hooked.join(', ')} can be observed and enforced only with Compose 5.6, ` +
      `or with "dns": ["${dnsProxyAddress}"] in daemon.json.`,
  ]
}

function describeOptions({ config }: Project, { services }: Coverage): readonly string[] {
  return [...services.keys()].flatMap((name) =>
    directions.flatMap((direction) =>
      networksWithOption(config.services[name] ?? {}, policyOptionNames[direction]).map(
        (network) =>
          `${name}: On ${network}, the ${direction} list in its driver_opts applies instead.`,
      ),
    ),
  )
}
