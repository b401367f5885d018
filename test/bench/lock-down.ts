/** The time of `midonet observe`, `enforce` and `allow` beyond that of Compose, for 50 services and for a tenth. */
import { ComposeFolder, installCommands } from '../lab/docker/compose-folder.ts'
import { Engine, image } from '../lab/engine.ts'
import { median } from './docker.ts'
import { costRow } from './footprint.ts'
import type { Row } from './row.ts'

const limits = { services: 50, rounds: 3, goalMs: 2_000 } as const

const commands = {
  observe: 'observe',
  enforce: 'enforce',
  allow: 'allow s0 s4:81',
  remove: 'enforce --remove',
} as const

/** Takes the place of Compose, and adds the nanoseconds of each run to a file. */
const timer = `#!/bin/sh
start=$(date +%s%N); /run/tools/5/bin/docker-compose "$@"; code=$?
echo $(($(date +%s%N) - start)) >>/run/apps/big/times; exit $code\n`

const service = { image, command: 'httpd -f -h /www', stop_signal: 'SIGKILL' }

export async function benchLockDown(): Promise<readonly Row[]> {
  const usual = await timeCommands(limits.services / 10)
  return [...(await timeCommands(limits.services))].flatMap(([name, ms]) => [
    costRow(`lock-down-${name}`, 'ms', ms, limits.goalMs),
    { ...costRow(`growth-${name}`, 'ms', ms, 10), peer: usual.get(name) ?? null },
  ])
}

/** Returns the median time of each command. */
async function timeCommands(count: number): Promise<ReadonlyMap<string, number>> {
  const names = Array.from({ length: count }, (_, at) => `s${at}`)
  const engine = await Engine.start()
  try {
    await installCommands(engine, ['5'])
    const folder = new ComposeFolder(engine, 'big', '5')
    const services = names.map((name) => `  ${name}: ${JSON.stringify(service)}\n`).join('')
    await folder.write({ 'compose.yaml': `services:\n${services}`, 'docker-compose': timer })
    await folder.must('chmod +x docker-compose')
    await folder.compose('up -d')
    folder.variables.PATH = `${folder.path}:${folder.variables.PATH}`
    const times = new Map<string, number[]>()
    for (let round = 0; round < limits.rounds; round++)
      for (const [name, words] of Object.entries(commands)) {
        times.set(name, [...(times.get(name) ?? []), await ownMs(folder, words)])
        if (name === 'observe') await useApplication(engine, names)
      }
    return new Map([...times].map(([name, ms]) => [name, median(ms)]))
  } finally {
    await engine.close()
  }
}

async function ownMs(folder: ComposeFolder, words: string): Promise<number> {
  const script = `: >times; start=$(date +%s%N); midonet ${words} --yes >/dev/null; echo $(($(date +%s%N) - start)); cat times`
  const [total = 0, ...ofCompose] = (await folder.must(script)).trim().split('\n').map(Number)
  return ofCompose.reduce((rest, ns) => rest - ns, total) / 1e6
}

/** Each service connects to the next three. */
async function useApplication(engine: Engine, names: readonly string[]): Promise<void> {
  for (const [at, name] of names.entries()) {
    const peers = [1, 2, 3].map((step) => names[(at + step) % names.length])
    await engine.exec(
      `big-${name}-1`,
      'sh',
      '-c',
      `for to in ${peers.join(' ')}; do nc $to 80 -e true; done`,
    )
  }
}
