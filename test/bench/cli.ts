/** The overhead of `midonet cli` over Node.js itself: startup, and listing 10,000 ports. */

import { spawn } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createApi } from '../../api/api.ts'
import { listenOnSocket } from '../../api/socket.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'
import { cli } from '../lab/bundle.ts'
import type { Row } from './row.ts'

const rounds = 15
const ports = 10_000

export async function benchCli(): Promise<Row[]> {
  const folder = mkdtempSync(join(tmpdir(), 'midonet-bench-'))
  const store = await openMemoryStore()
  const api = createApi({ store, names: new Map(), routes: [] })
  const server = await listenOnSocket(join(folder, 'agent.sock'), api)
  try {
    const line = (command: string) => [cli, 'cli', '-e', command]
    const start = await inTurn(folder, line('router list'))
    await fill(store)
    const list = await inTurn(folder, line('port list'))
    return [
      { name: 'cli-start', unit: 'ms', ...start, goal: 3, better: 'lower' },
      { name: 'cli-list-10k', unit: 'ms', ...list, goal: 10, better: 'lower' },
    ]
  } finally {
    await server.close()
    await store.close()
    rmSync(folder, { recursive: true, force: true })
  }
}

async function fill(store: Store): Promise<void> {
  await store.transact((draft) => {
    draft.put('bridge', { id: 'b', adminUp: true })
    for (let at = 0; at < ports; at++)
      draft.put('port', { id: `port-${at}`, kind: 'bridge', bridge: 'b', adminUp: true })
  })
}

/** Returns the medians of alternating runs. */
async function inTurn(folder: string, command: readonly string[]) {
  const [ours, peer]: [number[], number[]] = [[], []]
  for (let round = 0; round < rounds; round++) {
    ours.push(await time(folder, command))
    peer.push(await time(folder, ['-e', '']))
  }
  return { ours: median(ours), peer: median(peer) }
}

function time(folder: string, args: readonly string[]): Promise<number> {
  const env = { ...process.env, MIDONET_RUN_DIR: folder }
  const startMs = performance.now()
  return new Promise((resolve, reject) => {
    const child = spawn(process.execPath, args, { env, stdio: ['ignore', 'ignore', 'inherit'] })
    child.on('error', reject)
    child.on('exit', () => resolve(performance.now() - startMs))
  })
}

function median(values: readonly number[]): number {
  return values.toSorted((a, b) => a - b)[values.length >> 1] ?? 0
}
