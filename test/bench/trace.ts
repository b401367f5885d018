/**
 * The latency of `midonet trace` among 10,000 containers, and the effect of `midonet flows --follow` on the
 * rate of new connections.
 */

import { type ChildProcess, spawn } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createApi } from '../../api/api.ts'
import { traceRoutes } from '../../api/diagnostics.ts'
import { listenOnSocket } from '../../api/socket.ts'
import { Forwarder } from '../../forwarder/forwarder.ts'
import { formatIp, parseIp } from '../../packet/address.ts'
import { kinds } from '../../topology/model.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Change, Store } from '../../topology/store/store.ts'
import { traceBetween } from '../../trace/between.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { directoryOf, worldOf } from '../diagnostics/trace-world.ts'
import { cli } from '../lab/bundle.ts'
import { Engine } from '../lab/engine.ts'
import { newConnections, pairTo, start } from './connection-pairs.ts'
import { compare, median, type Pair } from './docker.ts'
import type { Row } from './row.ts'

const ports = 10_000
const rounds = 15
export const host = 'host-1'

export async function benchTrace(): Promise<Row[]> {
  return [await traceByName(), await flowViewCost()]
}

/** Pauses and resumes a single watcher, so that the startup of Node.js is not measured. */
async function flowViewCost(): Promise<Row> {
  let watcher: ChildProcess | undefined
  const follow = (runDir: string) => {
    const env = { ...process.env, MIDONET_RUN_DIR: runDir }
    watcher ??= spawn(process.execPath, [cli, 'flows', '--follow'], { env, stdio: 'ignore' })
    watcher.kill('SIGCONT')
    return () => {
      if (!watcher?.kill('SIGSTOP')) throw new RangeError('midonet flows has ended early')
    }
  }
  return watchedConnections('flow-view-cost', follow).finally(() => watcher?.kill('SIGKILL'))
}

/** Measures from the start of the command until it prints the verdict. */
async function traceByName(): Promise<Row> {
  const folder = mkdtempSync(join(tmpdir(), 'midonet-bench-'))
  const store = await openMemoryStore()
  await fill(store, ports)
  const forwarder = forwarderOf(store)
  const names = new Map(store.list('endpoint').map(({ id }, at) => [id, `c${at}`]))
  const nothing = async () => ({})
  const routes = traceRoutes({
    trace: nothing,
    traces: nothing,
    dpctl: nothing,
    path: (from, to) =>
      traceBetween(worldOf(store, forwarder), directoryOf(store, names), { from, to }),
  })
  const api = createApi({ store, names, routes: [routes] })
  const server = await listenOnSocket(join(folder, 'agent.sock'), api)
  try {
    const times: number[] = []
    for (let round = 0; round < rounds; round++) times.push(await firstSentence(folder))
    const ours = median(times)
    return { name: 'trace-by-name', unit: 'ms', ours, peer: null, goal: 300, better: 'lower' }
  } finally {
    await server.close()
    await store.close()
    rmSync(folder, { recursive: true, force: true })
  }
}

function firstSentence(folder: string): Promise<number> {
  const startMs = performance.now()
  const child = spawn(process.execPath, [cli, 'trace', 'c17', `c${ports - 3}:5432`], {
    env: { ...process.env, MIDONET_RUN_DIR: folder },
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  return new Promise((resolve, reject) => {
    child.stdout.once('data', (text: Buffer) => {
      const took = performance.now() - startMs
      if (/^c17 can reach c\d+:5432, and replies return/.test(String(text))) resolve(took)
      else reject(new RangeError(String(text)))
    })
    child.once('error', reject)
  })
}

/** Creates containers on networks of 100 each, behind one router. */
export async function fill(store: Store, count: number): Promise<void> {
  const mac = (n: number) =>
    `02:00:${n
      .toString(16)
      .padStart(8, '0')
      .replace(/(..)(?=.)/g, '$1:')}`
  await store.transact((draft) => {
    draft.put('host', { id: host, name: host })
    draft.put('router', { id: 'r', adminUp: true })
    for (let net = 0; net < count / 100; net++) {
      const bridge = `n${net}`
      const first = (parseIp('10.0.0.0') ?? 0) + net * 256
      const gateway = `${formatIp(first + 1)}/24`
      const subnet = `${formatIp(first)}/24`
      draft.put('bridge', { id: bridge, adminUp: true })
      draft.put('port', {
        id: `${bridge}-r`,
        kind: 'bridge',
        bridge,
        adminUp: true,
        peer: `r-${bridge}`,
      })
      draft.put('port', {
        id: `r-${bridge}`,
        kind: 'router',
        router: 'r',
        adminUp: true,
        peer: `${bridge}-r`,
        mac: mac(0xff0000 + net),
        addresses: [gateway],
      })
      draft.put('network', {
        id: bridge,
        bridge,
        router: 'r',
        routerPort: `r-${bridge}`,
        internal: true,
        ownsBridge: true,
        options: {},
        gatewayMode: 'virtual',
        mtu: 1500,
        subnets: [{ subnet, gateway }],
        subnets6: [],
      })
      for (let at = 0; at < 100; at++) {
        const n = net * 100 + at
        const address = formatIp(first + 2 + at)
        const id = `e${n}`
        const stations = [{ mac: mac(n), addresses: [address] }]
        draft.put('port', { id, kind: 'bridge', bridge, adminUp: true, stations })
        draft.put('binding', { id, host, interface: `i${n}` })
        draft.put('endpoint', {
          id,
          network: bridge,
          host,
          mac: mac(n),
          address: `${address}/24`,
          publications: [],
        })
      }
    }
  })
}

function forwarderOf(store: Store): Forwarder {
  const datapath = new MemoryDatapath({ now: () => 0 })
  const forwarder = new Forwarder({ datapath, host, now: () => 0, epoch: 1 })
  const changes = kinds.flatMap((kind) =>
    // The type checker cannot see that the kind and the value match.
    store.list(kind).map((value) => ({ kind, id: value.id, value, before: undefined }) as Change),
  )
  forwarder.apply({ revision: 1, changes })
  return forwarder
}

/** Measures new connections with and without a watcher, in alternation. */
async function watchedConnections(
  name: string,
  watch: (runDir: string) => () => void,
): Promise<Row> {
  const engine = await Engine.start()
  try {
    const create = ['network', 'create', '--driver', 'midonet', '--subnet', '10.1.0.0/24']
    await engine.mustDocker(...create, 'watched')
    const pair = await pairTo(engine, await start(engine, 'bench-a', 'watched'), 'one', 'watched')
    const watched: Pair = { ...pair, name: 'watched' }
    const medians = await compare(
      async (pair) => {
        const stop = pair === watched ? watch(`/proc/${engine.pid}/root/run/midonet`) : undefined
        try {
          return await newConnections(engine)(pair)
        } finally {
          stop?.()
        }
      },
      [watched, pair],
      // The 1% goal is smaller than the variation between rounds.
      61,
    )
    const figure = (pair: Pair) => medians.get(pair) ?? Number.NaN
    const ours = figure(watched)
    const peer = figure(pair)
    return { name, unit: '1/s', ours, peer, goal: 0.99, better: 'higher' }
  } finally {
    await engine.close()
  }
}
