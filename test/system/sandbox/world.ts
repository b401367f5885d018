/** A test machine for jobs. The host's resolver is a mock, and all of 44.1.0.0/16 is outside with a web server. */
import { once } from 'node:events'
import { join } from 'node:path'
import type { RunReport } from '../../../api/report.ts'
import { built } from '../../../packaging/project.ts'
import { hostNamespaceOf, MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import { Engine, EngineError, image, type Result } from '../../lab/engine.ts'
import { startPlugin } from '../../lab/plugin-machine.ts'
import { waitFor } from '../../wait.ts'

export class SandboxWorld {
  readonly engine: Engine
  readonly upstream = new MockUpstream({
    'packages.example.com': ['44.1.0.1'],
    'mirror.example.com': ['44.1.0.2'],
    'telemetry.example.net': ['44.1.0.3'],
  })

  private constructor(engine: Engine) {
    this.engine = engine
  }

  /** With `plugin`, the agent is the managed plugin of that folder, and `midonet` is its command. */
  static async start(plugin?: string): Promise<SandboxWorld> {
    const prepare = (engine: Engine) => setResolvers(engine, '127.0.0.53')
    const engine = await (plugin === undefined ? Engine.start([], {}, prepare) : Engine.startBare())
    const world = new SandboxWorld(engine)
    if (plugin !== undefined) await startPlugin(engine, plugin, 'MIDONET_DNS_SERVERS=127.0.0.53')
    await world.upstream.listen('127.0.0.53', 53, hostNamespaceOf(world.engine))
    await world.install()
    if (plugin !== undefined) await world.must('ln -sf /var/lib/midonet/midonet /run/bin/midonet')
    await world.must(`docker tag ${image} busybox; ip -n outside address add 44.1.0.0/16 dev lo`)
    const script = `require('http').createServer((_, reply) => reply.end('outside\\n')).listen(80, () => console.log('up'))`
    const server = world.engine.spawn(
      'ip',
      'netns',
      'exec',
      'outside',
      process.execPath,
      '-e',
      script,
    )
    await once(server.stdout ?? server, 'data')
    return world
  }

  /** Puts `midonet` and the engine's own client on the PATH of scripts. A reboot removes them. */
  async install(): Promise<void> {
    await this.must(`mkdir -p /run/bin /run/work
      printf '#!/bin/sh\\nexec ${process.execPath} ${join(built, 'bundle/cli.js')} "$@"\\n' >/run/bin/midonet
      chmod 755 /run/bin/midonet
      ln -s /usr/bin/docker /run/bin/docker`)
  }

  sh(script: string): Promise<Result> {
    return this.engine.run('sh', '-ec', `PATH=/run/bin:$PATH; cd /run/work 2>&- || :\n${script}`)
  }

  /** Returns the output of a script. @throws EngineError when it fails */
  async must(script: string): Promise<string> {
    const { code, stdout, stderr } = await this.sh(script)
    if (code !== 0) throw new EngineError(`${script}\n${stdout}${stderr}`)
    return stdout.trim()
  }

  /** Starts a job in the background, and waits until it prints `ready`. Returns the command's PID and its result. */
  async launch(words: string): Promise<{ readonly pid: string; readonly ended: Promise<Result> }> {
    const script = `PATH=/run/bin:$PATH; cd /run/work; echo $$; exec midonet run ${words}`
    const child = this.engine.spawn('sh', '-c', script)
    const output = { stdout: '', stderr: '' }
    for (const name of ['stdout', 'stderr'] as const)
      child[name]?.on('data', (part) => {
        output[name] += part
      })
    const ended = once(child, 'close').then(([code]) => ({ code: code ?? 255, ...output }))
    await waitFor('the job to start', () => output.stdout + output.stderr, /ready/, 60_000)
    return { pid: output.stdout.split('\n')[0] ?? '', ended }
  }

  report(container: string): Promise<RunReport> {
    return this.engine.ask(`/policy/report?container=${container}`)
  }

  /** Lists the containers, networks and sockets of jobs. */
  async leftovers(): Promise<readonly string[]> {
    const filters = encodeURIComponent(JSON.stringify({ label: ['midonet.job'] }))
    const list = (path: string) =>
      this.engine.askDocker<{ Name?: string; Names?: string[] }[]>(`${path}filters=${filters}`)
    const objects = [...(await list('/containers/json?all=1&')), ...(await list('/networks?'))]
    const sockets = await this.must('[ ! -e /run/midonet/jobs ] || ls /run/midonet/jobs')
    return [
      ...objects.map(({ Name, Names }) => Name ?? String(Names)),
      ...sockets.split('\n').filter(Boolean),
    ]
  }

  async close(): Promise<void> {
    this.upstream.close()
    await this.engine.close()
  }
}

/** Returns the lines of a report without the lookups that have passed. */
export function linesOf({ lines }: RunReport): readonly string[] {
  return lines
    .filter(({ verdict, unit }) => verdict === 'denied' || unit !== 'lookups')
    .map(({ verdict, destination, count, unit }) => `${verdict} ${destination} ${count} ${unit}`)
}

/** Returns a command for a job that attempts one TCP connection, and ends before the SYN is repeated. */
export function attempt(target: string): string {
  return `{ nc ${target} </dev/null & sleep 0.3; kill $! 2>&-; wait; }`
}
