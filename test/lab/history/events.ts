/** The events of the history test, by name. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Random } from '../random.ts'
import { drawLists, type Network } from './application.ts'
import { hourMs, type World } from './world.ts'

type Event = (world: World, random: Random) => Promise<void>

const anyService = ({ application: { services } }: World, random: Random) =>
  random.pick(services) ?? { name: '', network: '' }

const editNetwork =
  (edit: (network: Network) => Partial<Network>): Event =>
  (world, random) => {
    const chosen = random.pick(world.application.networks)
    const networks = world.application.networks.map((one) =>
      one === chosen ? { ...one, ...edit(one) } : one,
    )
    world.application = { ...world.application, networks }
    return world.compose('up', '-d')
  }

const endAgent =
  (signal: 'TERM' | 'KILL'): Event =>
  async (world) => {
    await world.engine.stopAgent(signal)
    await world.checkIndependence()
    await world.engine.startAgent()
  }

export const events = {
  'edit a list'(world, random) {
    const { services } = world.application
    const chosen = anyService(world, random)
    const lists = drawLists(
      random,
      services.map(({ name }) => name),
    )
    const edited = services.map((one) => (one === chosen ? { ...one, ...lists } : one))
    world.application = { ...world.application, services: edited }
    return world.compose('up', '-d')
  },
  'change an MTU': editNetwork(({ mtu }) => ({ mtu: mtu === 1500 ? 1400 : 1500 })),
  'change a default list': editNetwork(({ ingress }) => ({ ingress: ingress ? undefined : [] })),
  'restart a service': (world, random) => world.compose('restart', anyService(world, random).name),
  async 'stop and start'(world) {
    await world.compose('stop')
    await world.compose('start')
  },
  async 'down and up'(world) {
    await world.compose('down')
    await world.compose('up', '-d')
  },
  async 'disconnect and connect'(world, random) {
    const { name, network } = anyService(world, random)
    for (const verb of ['disconnect', 'connect'])
      await world.engine.mustDocker('network', verb, `app_${network}`, name)
  },
  async 'restart Docker'({ engine }) {
    await engine.stopDocker()
    await engine.startDocker()
  },
  'stop the agent': endAgent('TERM'),
  'kill the agent': endAgent('KILL'),
  async 'pause the agent'(world) {
    await world.engine.signalAgent('STOP')
    await world.checkIndependence()
    await world.engine.signalAgent('CONT')
  },
  'two hours pass': () => sleep(2 * hourMs),
} satisfies Record<string, Event>

export type EventName = keyof typeof events
