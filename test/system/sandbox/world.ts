/** A test machine for jobs. The host's resolver is a mock, and all of 44.1.0.0/16 is outside with a web server. */
import { once } from 'node:events'
import { join } from 'node:path'
import type { RunReport } from '../../../api/report.ts'
import { built } from '../../../packaging/project.ts'
import { hostNamespaceOf, MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import { startPlugin } from '../../lab/docker/plugin-machine.ts'
import { Engine, EngineError, image, type Result } from '../../lab/engine.ts'
import { waitFor } from '../../wait.ts'

/** The start of a command line for a user in the group of Docker's socket. */
export const asUser =
  'setpriv --reuid 1000 --regid 1000 --groups $(stat -c %g /run/docker.sock) env HOME=/run/home'

/** The path /stream sends for a minute, /streams counts such responses, and /large has 1 MB. */
const webServer = `const [key, cert] = ['key', 'cert'].map((name) => require('fs').readFileSync('/run/' + name))
  let streams = 0
  const serve = ({ url }, reply) => {
    if (url !== '/stream') return reply.end({ '/streams': String(streams), '/large': Buffer.alloc(1e6) }[url] ?? 'outside\\n')
    let left = 600
    const timer = setInterval(() => (left-- > 0 ? reply.write('ready\\n'.repeat(200)) : reply.end()), 100)
    streams++
    reply.on('close', () => { streams--; clearInterval(timer) })
  }
  require('https').createServer({ key, cert }, serve).listen(443)
  require('http').createServer(serve).listen(80, () => console.log('up'))`

/** A job in the background. */
export interface Launched {
  readonly pid: string
  readonly output: { readonly stdout: string; readonly stderr: string }
  readonly ended: Promise<Result>
}

export class SandboxWorld {
  readonly engine: Engine
  readonly upstream = new MockUpstream({
    'packages.example.com': ['44.1.0.1'],
    'mirror.example.com': ['44.1.0.2'],
    'telemetry.example.net': ['44.1.0.3'],
    'api.example.com': ['44.1.0.4'],
    'intranet.example.com': ['10.77.0.1'],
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
    await world.must(`docker tag ${image} busybox; ip -n outside address add 44.1.0.0/16 dev lo`)
    await world.must(`openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=mock \\
      -keyout /run/key -out /run/cert`)
    const server = world.engine.spawn(
      'ip',
      'netns',
      'exec',
      'outside',
      process.execPath,
      '-e',
      webServer,
    )
    await once(server.stdout ?? server, 'data')
    await world.awaitAccess()
    return world
  }

  /** Puts `midonet` and the engine's own client on the PATH of scripts. A reboot removes them. */
  async install(): Promise<void> {
    // The project may be in a directory that only root can enter.
    await this.must(`umask 022; mkdir -p /run/bin /run/project; install -d -o 1000 /run/work /run/home
      mount --bind ${join(built, '..')} /run/project
      touch /run/node; mount --bind ${process.execPath} /run/node
      printf '#!/bin/sh\\nexec /run/node /run/project/build/bundle/cli.js "$@"\\n' >/run/bin/midonet
      chmod 755 /run/bin/midonet
      ln -s /usr/bin/docker /run/bin/docker`)
  }

  /** Waits until a new agent has asked Docker whether its group may have access. */
  async awaitAccess(): Promise<void> {
    await waitFor(
      "the group's access",
      () => this.must('stat -c %a /run/midonet/agent.sock'),
      '660',
    )
  }

  /** Creates an image from BusyBox and some programs of the host. */
  async addImage(name: string, programs: string, command = 'sh'): Promise<void> {
    await this.must(`docker create --name base busybox ${command}
      tar -chf - ${programs} $(ldd ${programs} | grep -o '[[:space:]]/[^ ]*' | sort -u) | docker cp - base:/
      docker commit base ${name}; docker rm base`)
  }

  /** Creates the image redis:7 from Debian's programs. The server and its file checker are one program. */
  async addRedis(): Promise<void> {
    await this.must('cp /usr/bin/redis-check-rdb /run/redis-server')
    await this.addImage(
      'redis:7',
      '/run/redis-server /usr/bin/redis-cli',
      '/run/redis-server --protected-mode no',
    )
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
  async launch(words: string): Promise<Launched> {
    await this.awaitAccess()
    const script = `PATH=/run/bin:$PATH; cd /run/work; echo $$; exec ${asUser} midonet run ${words}`
    const child = this.engine.spawn('sh', '-c', script)
    const output = { stdout: '', stderr: '' }
    for (const name of ['stdout', 'stderr'] as const)
      child[name]?.on('data', (part) => {
        output[name] += part
      })
    const ended = once(child, 'close').then(([code]) => ({ code: code ?? 255, ...output }))
    await waitFor('the job to start', () => output.stdout + output.stderr, /ready/, 60_000)
    return { pid: output.stdout.split('\n')[0] ?? '', output, ended }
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

/** Returns the standard error of a job without its name and its notices of denials, which a short job may outrun. */
export function summaryOf(stderr: string): string {
  return stderr.replaceAll(/^midonet: (the job is named|denied) .*\n/gm, '')
}

/** Returns a command for a job that requests a path over TLS. */
export function getTls(host: string, serverName = host, path = '/'): string {
  return `printf "GET ${path} HTTP/1.0\\r\\n\\r\\n" | openssl s_client -quiet -connect ${host}:443 -servername ${serverName} 2>/dev/null`
}

/** Returns a command for a job that attempts one TCP connection, and ends before the SYN is repeated. */
export function attempt(target: string): string {
  return `{ nc ${target} </dev/null & sleep 0.3; kill $! 2>&-; wait; }`
}
