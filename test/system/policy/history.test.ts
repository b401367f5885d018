/** Sequences of ordinary events, after each of which an application must still do what its Compose file says. */
import test, { type ExecutionContext } from 'ava'
import { isLong, seed, soakMs } from '../../effort.ts'
import { type Application, drawApplication } from '../../lab/history/application.ts'
import { type EventName, events } from '../../lab/history/events.ts'
import { World } from '../../lab/history/world.ts'
import { randomOf } from '../../lab/random.ts'

/** Runs events until one violates an invariant. */
async function replay(
  t: ExecutionContext,
  from: number,
  names: Iterable<EventName>,
  application?: Application,
): Promise<void> {
  t.timeout(soakMs + 600_000)
  const random = randomOf(from)
  const world = await World.start(application ?? drawApplication(random))
  t.teardown(() => world.close())
  const history: string[] = []
  await world.run(() => world.compose('up', '-d'))
  for (const name of names) {
    if (world.violations.size > 0) break
    history.push(name)
    await world.run(() => events[name](world, random))
  }
  t.log(`seed ${from}: ${history.length} events`)
  if (world.violations.size > 0)
    t.log(history.join(', '), JSON.stringify(world.application), world.engine.log('node'))
  t.deepEqual([...world.violations], [])
}

test.serial('fixed: lists outlive the recreation of their network and a restart of Docker', (t) =>
  replay(t, 1, [
    'change an MTU',
    'restart Docker',
    'disconnect and connect',
    'change a default list',
  ]),
)

const clients: Application = {
  networks: [{ name: 'front', mtu: 1500, ingress: undefined }],
  services: (['idle', 'cached', 'fresh'] as const).map((client) => ({
    name: client,
    network: 'front',
    client,
    ingress: undefined,
    egress: ['api.example.com:80'],
  })),
}

test.serial('fixed: an address stays allowed as time passes', (t) =>
  replay(t, 1, ['two hours pass'], clients),
)

test.serial(
  "fixed: another container's lookup does not make a connection depend on the agent",
  (t) => replay(t, 1, ['restart a service', 'kill the agent'], clients),
)

if (isLong)
  test.serial('random events violate no invariant', (t) => {
    const random = randomOf(seed ^ 0x5bd1_e995)
    const endMs = performance.now() + soakMs
    const names = Object.keys(events) as EventName[]
    function* draw() {
      while (performance.now() < endMs) yield random.pick(names) ?? 'two hours pass'
    }
    return replay(t, seed, draw())
  })
