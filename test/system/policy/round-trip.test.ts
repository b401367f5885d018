/**
 * The round trip: observe a generated application or job, lock it down, and repeat the traffic. All of it
 * must pass, and other traffic must be denied. An even seed is an application, and an odd one a job.
 *
 * In the long form, `ROUND_TRIPS=N` runs N cases instead of a soak's duration, and `ROUND_TRIP=SEED,SEED` replays cases.
 */
import test from 'ava'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { isLong, seed, soakMs } from '../../effort.ts'
import type { ComposeVersion } from '../../lab/docker/compose.ts'
import { installCommands } from '../../lab/docker/compose-folder.ts'
import { tripOfJob } from '../../lab/round-trip/job.ts'
import { tripOfProject } from '../../lab/round-trip/project.ts'
import { RoundTripWorld } from '../../lab/round-trip/world.ts'

const { ROUND_TRIP, ROUND_TRIPS } = process.env
/** A case mostly waits for Docker, so several run at a time. */
const lanes = [0, 1, 2]
const caseMs = 300_000
const versions: readonly ComposeVersion[] = isLong ? ['5', '5', '5', '2.26', '1.29'] : ['1.29']
/** Together, these cases have every variation that Compose 1.29 supports. */
const fixedCases = [48, 168, 224, 1, 3]

function* chooseCases(): Generator<number> {
  if (ROUND_TRIP) return yield* ROUND_TRIP.split(',').map(Number)
  if (!isLong) return yield* fixedCases
  const endMs = performance.now() + soakMs / 2
  for (let at = 0; ROUND_TRIPS ? at < Number(ROUND_TRIPS) : performance.now() < endMs; at++)
    yield seed + at
}

test('observed traffic passes under its suggestion, and other traffic does not', async (t) => {
  t.timeout(caseMs)
  const start = async (flags: readonly string[]) => {
    const started = await RoundTripWorld.start(flags)
    t.teardown(() => started.close())
    await installCommands(started.engine, versions)
    return started
  }
  const world = await start([])
  let proxied: Promise<RoundTripWorld> | undefined
  // Compose 5.5 gives a hook only the DNS servers of dockerd.
  const worldFor = async (hasHook: boolean) => {
    if (hasHook) proxied ??= start(['--dns', dnsProxyAddress])
    return (hasHook && proxied) || world
  }
  const cases = chooseCases()
  const failed: number[] = []
  const runLane = async (lane: number) => {
    for (const number of cases) {
      const trip =
        number % 2 === 0
          ? tripOfProject(worldFor, number, lane, versions)
          : tripOfJob(world, number)
      const violations = await trip.catch((error) => [String(error)])
      console.log(
        [`ROUND_TRIP=${number} ${violations.length > 0 ? 'failed' : 'passed'}`, ...violations].join(
          '\n  ',
        ),
      )
      if (violations.length > 0) failed.push(number)
      t.timeout(caseMs)
    }
  }
  await Promise.all(lanes.map(runLane))
  if (failed.length > 0) t.log(world.engine.log('node'))
  t.deepEqual(failed, [])
})
