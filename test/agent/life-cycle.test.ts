/**
 * A whole agent in this process, with fakes for the kernel, Docker and the forwarding worker. The tests intercept the
 * methods of `Scope`, so they cover a new loop, watcher or resource without a change.
 */

import { EventEmitter } from 'node:events'
import { existsSync, openSync, readdirSync, readlinkSync } from 'node:fs'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { startAgent } from '../../agent/start.ts'
import { readSettings } from '../../core/settings.ts'
import { AppliedMark } from '../../core/worker/applied-mark.ts'
import type { WorkerData, WorkerRequest } from '../../core/worker/worker.ts'
import type { Status } from '../../diagnostics/status/status.ts'
import { Forwarder } from '../../forwarder/forwarder.ts'
import { realClock } from '../../runtime/clock.ts'
import { Emitter } from '../../runtime/emitter.ts'
import type { LoopSettings } from '../../runtime/loop.ts'
import { Scope, type Step } from '../../runtime/scope.ts'
import type { Trigger } from '../../runtime/trigger.ts'
import { Watchers } from '../../topology/store/transaction.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { dockerId, dockerNetwork, fakeAccess, networkBody } from '../driver/agent.ts'
import { FakeDocker } from '../driver/fake-docker.ts'
import { FakeLinks } from '../driver/fake-links.ts'
import { FakeHost } from '../gateway/fake.ts'
import { directoryOf } from '../runtime/scope.ts'
import { post, send } from '../socket-request.ts'
import { eventually } from '../wait.ts'

/** A forwarder on an in-memory datapath, behind the messages of the worker thread. */
class FakeWorker extends EventEmitter {
  isRunning = true
  readonly #mark: AppliedMark
  readonly #forwarder: Forwarder

  constructor({ mark, hostId: host }: WorkerData) {
    super()
    this.#mark = new AppliedMark(mark)
    this.#forwarder = new Forwarder({
      datapath: new MemoryDatapath(),
      host,
      now: () => 0,
      epoch: 1,
    })
    this.#send({
      kind: 'ready',
      wakeFd: openSync('/dev/null', 'w'),
      datapath: 'ebpf',
      why: '',
      features: [],
    })
  }

  postMessage(request: WorkerRequest): void {
    if (request.kind === 'close') void this.terminate()
    else if (request.kind === 'call') {
      const traffic = {
        connections: [],
        denials: [],
        coverage: { losses: [], recordingMs: Date.now() },
        hasMore: false,
        isIncomplete: false,
        completeMs: Date.now(),
      }
      const value = request.method === 'status' ? this.#forwarder.status() : traffic
      this.#send({ kind: 'result', id: request.id, value })
    } else if (request.kind !== 'newLink') {
      this.#forwarder.apply(request.batch)
      if (this.#mark.reach(request.batch.revision)) this.#send({ kind: 'applied' })
    }
  }

  async terminate(): Promise<number> {
    if (!this.isRunning) return 0
    this.isRunning = false
    await new Promise((resolve) => setImmediate(resolve))
    this.emit('exit')
    return 0
  }

  #send(message: object): void {
    setImmediate(() => this.emit('message', message))
  }
}

/** Replaces a method of a class until the end of the test. */
function intercept<Target extends object, Name extends keyof Target>(
  t: ExecutionContext,
  target: Target,
  name: Name,
  wrap: (original: Target[Name]) => Target[Name],
): void {
  const original = target[name]
  target[name] = wrap(original)
  t.teardown(() => {
    target[name] = original
  })
}

function createAgent(dir: string) {
  const settings = readSettings({
    MIDONET_STATE_DIR: join(dir, 'state'),
    MIDONET_RUN_DIR: join(dir, 'run'),
    MIDONET_PLUGIN_SOCKET: join(dir, 'run/midonet.sock'),
    MIDONET_MANAGED_SOCKET: join(dir, 'run/managed.sock'),
    MIDONET_DOCKER_SOCKET: join(dir, 'docker.sock'),
    MIDONET_DOCKER_PROXY_SOCKET: join(dir, 'run/docker.sock'),
    MIDONET_FLOW_LOG: join(dir, 'flow-log'),
  })
  const time = { skewMs: 0 }
  const scope = new Scope({ clock: { ...realClock, now: () => realClock.now() + time.skewMs } })
  const docker = new FakeDocker()
  const { links, ...firewall } = new FakeHost().access
  const workers: FakeWorker[] = []
  const startThread = (data: WorkerData) => {
    const worker = new FakeWorker(data)
    workers.push(worker)
    return worker
  }
  const access = fakeAccess(new FakeLinks(), dir)
  const started = startAgent(scope, {
    given: settings,
    settings,
    timers: {},
    platform: {
      links,
      client: docker.client,
      access,
      firewall,
      startThread,
      probeKernel: async () => true,
    },
    reloads: new Emitter(),
    onListening() {},
    restart() {},
  })
  const api = join(settings.runDir, 'agent.sock')
  const status = async (query = '') =>
    (await send(api, 'GET', `/status${query}`)).body as unknown as Status
  /** Lists what the agent has left open. The store's lock file is among the open files. */
  const leftovers = () => [
    ...openFiles().filter((path) => path.startsWith(dir)),
    ...(existsSync(settings.runDir) ? readdirSync(settings.runDir) : []).filter((name) =>
      /\.(sock|pid)$/.test(name),
    ),
    ...workers.filter(({ isRunning }) => isRunning).map(() => 'worker'),
    ...[...docker.streams].map(() => 'event stream'),
    ...scope.loops.map(({ name }) => name),
  ]
  return { scope, time, settings, docker, workers, started, api, status, leftovers }
}

function openFiles(): string[] {
  return readdirSync('/proc/self/fd').flatMap((fd) => {
    try {
      return readlinkSync(`/proc/self/fd/${fd}`)
    } catch {
      return []
    }
  })
}

/** The timers and sockets that keep this process alive. */
async function activeHandles(): Promise<string[]> {
  // A closed handle is listed until the end of the event loop's iteration.
  for (const _ of [1, 2]) await new Promise((resolve) => setImmediate(resolve))
  return process
    .getActiveResourcesInfo()
    .filter((type) => /Timeout|Pipe|TCP|UDP/.test(type))
    .sort()
}

test.before(() => {
  // The agents' log would hide the results.
  console.error = () => {}
})

test.serial('an agent serves Docker and its API, and leaves nothing open', async (t) => {
  const dir = directoryOf(t)
  const handles = await activeHandles()
  for (const revision of [0, 1]) {
    const { scope, settings, docker, started, status, leftovers } = createAgent(dir)
    docker.networks = [dockerNetwork(dockerId(1), '10.1.0.0/24')].slice(0, revision)
    await started
    if (revision === 0) {
      const body = networkBody({ id: dockerId(1), subnet: '10.1.0.0/24' })
      t.deepEqual(
        (await post(settings.pluginSocket, '/NetworkDriver.CreateNetwork', body)).body,
        {},
      )
      docker.networks = [dockerNetwork(dockerId(1), '10.1.0.0/24')]
    }
    t.like(await status('?check=true'), {
      ready: true,
      problems: [],
      networks: [{ name: 'net-0000' }],
    })
    t.is(docker.streams.size, 1)
    await scope.close()
    t.deepEqual(leftovers(), [])
    t.deepEqual(await activeHandles(), handles)
  }
})

test.serial(
  'each loop and watcher that fails is a problem in the status until it recovers',
  async (t) => {
    let failing = ''
    let isSubscribing = false
    const unguarded: string[] = []
    const missed = new Set<string>()
    intercept(t, Scope.prototype, 'loop', (original) => {
      return function (this: Scope, settings: LoopSettings) {
        const { name, triggers = [] } = settings
        const fail = () => {
          if (failing === name) throw new RangeError(`injected into ${name}`)
        }
        const pass = async () => {
          fail()
          const delayMs = await settings.pass()
          return typeof delayMs === 'number' ? delayMs : undefined
        }
        const failingTrigger =
          (trigger: Trigger): Trigger =>
          (loop) =>
            trigger({
              within: (ms) => loop.within(ms),
              guard: (handle) =>
                loop.guard(() => {
                  if (failing === name) missed.add(name)
                  fail()
                  handle()
                }),
            })
        isSubscribing = true
        const loop = original.call(this, {
          ...settings,
          pass,
          triggers: triggers.map(failingTrigger),
        })
        isSubscribing = false
        return loop
      }
    })
    intercept(t, Watchers.prototype, 'add', (original) => {
      return function (this: Watchers, listener) {
        if (!isSubscribing) unguarded.push(String(listener))
        return original.call(this, listener)
      }
    })
    const { scope, time, started, status, api } = createAgent(directoryOf(t))
    t.teardown(() => scope.close())
    await started
    t.deepEqual(unguarded, [], 'each watcher of the store belongs to a loop')
    const problems = async () => (await status('?check=true')).problems.join('\n')
    t.is(await problems(), '')
    for (const [at, loop] of scope.loops.entries()) {
      const { name } = loop
      failing = name
      await send(api, 'PUT', `/v1/chain/${at}`, {})
      await loop.run()
      // A failure shows once it has persisted.
      time.skewMs += 1_000
      t.regex(await problems(), new RegExp(`injected into ${name}`), name)
      failing = ''
      await eventually(t, problems, '')
      const caughtUp = (await status()).repairs.some(({ what }) =>
        what.startsWith(`task ${name} caught up`),
      )
      t.is(caughtUp, missed.has(name), name)
    }
    t.log(`${scope.loops.length} loops, of which ${missed.size} watch the store`)
    t.true(missed.has('forwarding-changes'))
  },
)

test.serial('a start that fails at any step leaves nothing open', async (t) => {
  const dir = directoryOf(t)
  const handles = await activeHandles()
  let left = 0
  for (const name of ['onClose', 'onDrain', 'loop', 'addProblems'] as const)
    intercept(t, Scope.prototype, name, (original) => {
      return function (this: Scope, ...given: never[]) {
        const result = Reflect.apply(original, this, given)
        if (--left === 0) throw new RangeError('injected')
        return result
      } as never
    })
  let steps = 0
  for (let hasFailed = true; hasFailed; ) {
    left = ++steps
    const { scope, started, leftovers } = createAgent(dir)
    const [result] = await Promise.allSettled([started])
    hasFailed = left <= 0
    left = 0
    t.is(
      result.status === 'rejected' ? result.reason.message : '',
      hasFailed ? 'injected' : '',
      `step ${steps}`,
    )
    await scope.close()
    t.deepEqual([leftovers(), await activeHandles()], [[], handles], `step ${steps}`)
  }
  t.log(`${steps - 1} steps`)
  t.true(steps > 50)
})

test.serial('a shutdown whose step fails reports it, and runs all other steps', async (t) => {
  const dir = directoryOf(t)
  const handles = await activeHandles()
  let failing = 0
  let begun = 0
  for (const name of ['onClose', 'onDrain'] as const)
    intercept(t, Scope.prototype, name, (original) => {
      return function (this: Scope, step: Step) {
        original.call(this, async () => {
          const number = ++begun
          await step()
          if (number === failing) throw new RangeError('injected')
        })
      }
    })
  const stop = async () => {
    const { scope, started, status, leftovers } = createAgent(dir)
    await started
    await status()
    begun = 0
    const [result] = await Promise.allSettled([scope.close()])
    t.deepEqual([leftovers(), await activeHandles()], [[], handles], `step ${failing}`)
    return result.status === 'rejected' ? result.reason.message : ''
  }
  t.is(await stop(), '')
  const steps = begun
  for (failing = 1; failing <= steps; failing++) {
    t.regex(await stop(), /^the shutdown is incomplete: .*injected$/, `step ${failing}`)
    t.is(begun, steps)
  }
  t.log(`${steps} steps`)
})
