/**
 * Sequences of ordinary events, after each of which an application must still do what its Compose file says.
 * docs/development/testing.md describes the variables.
 */
import test, { type ExecutionContext } from 'ava'
import { releasedProgram } from '../../downloads/catalog.ts'
import { isLong, seed, soakMs } from '../../effort.ts'
import type { Application, Service } from '../../lab/history/application.ts'
import {
  drawHistory,
  formatHistory,
  type History,
  type Outcome,
  parseHistory,
  runHistory,
  shrink,
} from '../../lab/history/history.ts'
import { randomOf } from '../../lab/random.ts'

const { HISTORY, HISTORY_RELEASE, HISTORY_CONTINUE, HISTORY_SHRINK_SECONDS = 300 } = process.env
const program = HISTORY_RELEASE && releasedProgram(HISTORY_RELEASE as 'ff1e547d')
const shrinkMs = 1000 * Number(HISTORY_SHRINK_SECONDS)
const run = (history: History) => runHistory(history, { program })

function report({ history, violations, details }: Outcome): string {
  const lines = [`HISTORY=${formatHistory(history)}`, ...violations.slice(0, 8)]
  return [...lines, `${violations.length} violations in`, details].join('\n')
}

function assertHolds(t: ExecutionContext, outcome: Outcome): void {
  if (outcome.violations.length > 0) t.log(report(outcome))
  t.deepEqual(outcome.violations, [])
  t.true(outcome.probes.allowed > 0 && outcome.probes.denied > 0)
}

const service = (name: string, client: Service['client'], networks: Service['networks']) =>
  ({ name, client, networks, replicas: 1, restart: 'always' }) as const
const api = 'api.example.com:80'
const shop: Application = {
  networks: [
    { name: 'front', mtu: 1500 },
    { name: 'back', mtu: 1500, isInternal: true, isDualStack: true },
  ],
  services: [
    service('s0', 'idle', { front: { egress: [api, 's1:80'], ingress: [] } }),
    {
      ...service('s1', 'cached', {
        front: { egress: [api], ingress: ['s0:80', 'internet:80'] },
        back: { egress: ['s2:80'] },
      }),
      published: 8001,
    },
    service('s2', 'fresh', { back: { egress: [], ingress: ['s1:80'] } }),
  ],
}

async function replayAll(t: ExecutionContext, texts: readonly string[]): Promise<void> {
  for (const text of texts) {
    t.timeout(1_800_000)
    assertHolds(t, await run(parseHistory(text)))
  }
}

async function soak(t: ExecutionContext): Promise<void> {
  const random = randomOf(seed)
  const endMs = performance.now() + soakMs
  const outcomes: Outcome[] = []
  const failures: string[] = []
  while (performance.now() < endMs && (failures.length === 0 || HISTORY_CONTINUE)) {
    t.timeout(1_800_000 + shrinkMs)
    const outcome = await runHistory(drawHistory(random, !program), { program, endMs })
    outcomes.push(outcome)
    if (outcome.violations.length === 0) continue
    console.log(`SEED=${seed} has found ${report(outcome)}`)
    const shortest = await shrink(outcome, run, performance.now() + shrinkMs)
    if (shortest !== outcome) console.log(`The shortest sequence is ${report(shortest)}`)
    failures.push(`HISTORY=${formatHistory(shortest.history)} ${shortest.violations[0]}`)
  }
  const names = outcomes.flatMap(({ history }) => history.steps.map(([name]) => name)).sort()
  const sum = (kind: keyof Outcome['probes']) =>
    outcomes.reduce((total, { probes }) => total + probes[kind], 0)
  const count = (name: string) => `${name} ${names.filter((one) => one === name).length}`
  t.log(`SEED=${seed}: ${names.length} events in ${outcomes.length} applications`)
  t.log(`${sum('allowed')} allowed and ${sum('denied')} denied connections were tried`)
  t.log(
    `${sum('outagesWithinBounds')} of ${sum('outages')} outages were checked for new connections`,
  )
  t.log([...new Set(names)].map(count).join(', '))
  t.deepEqual(failures, [])
  t.true(sum('allowed') > 0 && sum('denied') > 0)
}

test('a failing sequence shrinks to the events that cause its violation', async (t) => {
  const probes = { allowed: 0, denied: 0, outages: 0, outagesWithinBounds: 0 }
  const pretend = async (history: History): Promise<Outcome> => {
    const isFailing = /change-mtu.*update/.test(formatHistory(history))
    return { history, violations: isFailing ? ['safety: open'] : [], probes, details: '' }
  }
  const long = parseHistory('7,up:0,run:1,scale:2,change-mtu:3,rename:4,run:5,two-hours:6,update:7')
  const { history } = await shrink(await pretend(long), pretend, Infinity)
  t.is(formatHistory(history), '7,up:0,change-mtu:3,update:7')
})

if (HISTORY) test('the given sequences violate no invariant', replayAll, HISTORY.split(' '))
else if (isLong) test('random events violate no invariant', soak)
else
  test('lists, resolved addresses and open connections outlive ordinary events', async (t) => {
    t.timeout(600_000)
    const history = parseHistory(
      '0,create,two-hours,docker-restart:1,kill-agent,reconnect:2,boot-docker-first:1',
    )
    assertHolds(t, await runHistory(history, { program, application: shop }))
  })
