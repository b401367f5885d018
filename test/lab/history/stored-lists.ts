/** The commands of the history test that change stored lists, or make the application refer to one. */
import { writeFileSync } from 'node:fs'
import { EngineError } from '../engine.ts'
import { choose, type Direction, drawList, forAllNetworks, type Options } from './application.ts'
import type { Command, Scene } from './events.ts'

/** The stored lists, with the direction of the lists that refer to each. */
const directionsOf: Readonly<Record<string, Direction>> = {
  clients: 'ingress',
  deps: 'egress',
  extra: 'egress',
}
const listNames = Object.keys(directionsOf)

/** The commands that run at once. A process for each entry of a long list would leave the agents no CPU time. */
const commandsMax = 8

function drawEntries({ world: { application }, random }: Scene, name: string): readonly string[] {
  const network = choose(random, application.networks)
  return forAllNetworks(drawList(random, application, directionsOf[name] ?? 'egress', network))
}

/** Runs `midonet policy`. A repetition after a fault may find its work done, which `isDone` recognizes. */
async function policy(
  { machine }: Scene,
  words: readonly string[],
  isDone = /(?!)/,
): Promise<void> {
  const { code, stderr } = await machine.engine.midonet('policy', ...words)
  if (code !== 0 && !isDone.test(stderr))
    throw new EngineError(`policy ${words.join(' ')}: ${stderr}`)
}

/** Gives the application's stored list other entries, and returns the command that does the same. */
function change(scene: Scene, name: string, entries: readonly string[], command: Command): Command {
  const { world, invariants } = scene
  const before = world.application
  world.application = { ...before, storedLists: { ...before.storedLists, [name]: entries } }
  return async () => {
    await command()
    await world.synchronize()
    // A new list has no users yet. The file may already have changes that Compose is still to apply.
    if (before.storedLists?.[name] !== undefined) await invariants.checkChangedLists(before)
  }
}

function setList(scene: Scene, name = choose(scene.random, listNames)): Command {
  const entries = drawEntries(scene, name)
  const file = '/run/list.txt'
  const usesFile = scene.random.below(2) === 0
  return change(scene, name, entries, () => {
    const text = ['# The entries', ...entries, ''].join('\n')
    writeFileSync(`/proc/${scene.machine.engine.pid}/root${file}`, text)
    const given = usesFile || entries.length === 0 ? ['--file', file] : entries
    return policy(scene, ['set', name, ...given])
  })
}

/** Returns a stored list that exists, with its entries. */
function anyList({ world, random }: Scene): readonly [string, readonly string[]] | undefined {
  return random.pick(Object.entries(world.application.storedLists ?? {}))
}

function addEntries(scene: Scene): Command {
  const [name, entries] = anyList(scene) ?? []
  const added = name === undefined ? [] : drawEntries(scene, name)
  if (name === undefined || added.length === 0) return setList(scene)
  const all = [...new Set([...(entries ?? []), ...added])]
  // The commands run at once, and none may lose the entries of another.
  const parts = Array.from({ length: Math.min(commandsMax, added.length) }, (_, part) =>
    added.filter((_, at) => at % commandsMax === part),
  )
  const add = (part: readonly string[]) => policy(scene, ['add', name, ...part])
  return change(scene, name, all, async () => {
    for (const result of await Promise.allSettled(parts.map(add)))
      if (result.status === 'rejected') throw result.reason
  })
}

function removeEntry(scene: Scene): Command {
  const [name = '', entries = []] = anyList(scene) ?? []
  const removed = scene.random.pick(entries)
  if (removed === undefined) return setList(scene)
  const rest = entries.filter((entry) => entry !== removed)
  let attempts = 0
  return change(scene, name, rest, () =>
    policy(scene, ['remove', name, removed], attempts++ > 0 ? /has no entry/ : undefined),
  )
}

/** Deletes a list to which the file does not refer, or checks that a list of a network or a container stays. */
function deleteList(scene: Scene): Command {
  const { world, invariants } = scene
  const [name] = anyList(scene) ?? []
  if (name === undefined) return setList(scene)
  const { services, networks, storedLists } = world.application
  const refers = ({ ingress = [], egress = [] }: Options) =>
    [...ingress, ...egress].includes(`@${name}`)
  const users = services.filter(({ networks: own, labels }) =>
    Object.values(own).some(({ ingress = labels?.ingress, egress = labels?.egress }) =>
      refers({ ingress, egress }),
    ),
  )
  if (users.length === 0 && !networks.some(refers)) {
    const { [name]: _, ...others } = storedLists ?? {}
    world.application = { ...world.application, storedLists: others }
    let attempts = 0
    // Compose leaves a network behind that no service uses any more, with its options.
    const isLeft = /in use by network/
    return () => policy(scene, ['rm', name], attempts++ > 0 ? /no stored list|by network/ : isLeft)
  }
  return async () => {
    if (!world.containers.some(({ service }) => users.some((user) => user.name === service))) return
    const { code, stderr } = await scene.machine.engine.midonet('policy', 'rm', name)
    if (code === 0) invariants.violations.add(`safety: the list ${name} was deleted while in use`)
    else if (!stderr.includes('is in use by container')) throw new EngineError(stderr)
  }
}

/** Makes one or every service, and sometimes a network's default, refer to stored lists. */
export function referToLists(scene: Scene, isEveryService = false): Command {
  const { world, random } = scene
  const creations = listNames
    .filter((name) => world.application.storedLists?.[name] === undefined)
    .map((name) => setList(scene, name))
  const refer = <T extends Options>(options: T): T => {
    const name = choose(random, [...listNames, 'deps'])
    const direction = directionsOf[name] ?? 'egress'
    const own = (options[direction] ?? []).filter(() => random.below(2) === 0)
    return { ...options, [direction]: [...new Set([...own, `@${name}`])] }
  }
  const { services, networks } = world.application
  const chosen = choose(random, services)
  const edited = services.map((service) => {
    if (service !== chosen && !isEveryService) return service
    if (service.labels !== undefined) return { ...service, labels: refer(service.labels) }
    const lists = Object.entries(service.networks).map(([network, own]) => [network, refer(own)])
    return { ...service, networks: Object.fromEntries(lists) }
  })
  world.application = {
    ...world.application,
    services: edited,
    networks: networks.map((network) => (random.below(6) === 0 ? refer(network) : network)),
  }
  return async () => {
    for (const create of creations) await create()
    await world.up()
  }
}

export const listCommands = {
  'list-set': setList,
  'list-add': addEntries,
  'list-remove': removeEntry,
  'list-rm': deleteList,
  'refer-to-list': referToLists,
}
