/** The Docker API proxy on a real engine: its guide, the comparison with the bridge driver, and streams. */
import test from 'ava'
import { isLong } from '../../effort.ts'
import { fixture } from '../../fixture.ts'
import { Engine, EngineError, hostAddress, image } from '../../lab/engine.ts'
import { send } from '../../socket-request.ts'
import { eventually } from '../../wait.ts'
import { followGuide, proxySettings, proxySocket, runProxied } from './proxy-machine.ts'

let engine: Engine

test.before(async () => {
  engine = await Engine.start([], proxySettings)
})

test.after.always(() => engine?.close())

/** Runs a script through the proxy and returns its output. @throws EngineError */
async function sh(script: string): Promise<string> {
  const { code, stdout, stderr } = await runProxied(engine, script)
  if (code !== 0) throw new EngineError(`${script}: ${stderr}`)
  return stdout.trim()
}

async function request(method: string, path: string) {
  return Object((await send(`/proc/${engine.pid}/root${proxySocket}`, method, path)).body)
}

interface Ports {
  readonly inspected: Record<string, readonly { HostIp: string; HostPort: string }[] | null>
  readonly listed: readonly string[]
}

/** The ports of a container through the proxy. Docker's list has no defined order. */
async function portsOf(name: string): Promise<Ports> {
  const { Id, NetworkSettings } = await request('GET', `/containers/${name}/json`)
  const all: { Id: string; Ports: object[] }[] = await request('GET', '/containers/json?all=1')
  const listed = all
    .find((container) => container.Id === Id)
    ?.Ports.map((port) => JSON.stringify(port))
  return { inspected: NetworkSettings.Ports, listed: listed?.sort() ?? ['not listed'] }
}

/** The ports as text, with the ephemeral ports masked. Docker 20.10 lists the host ports of a port in any order. */
function masked({ inspected, listed }: Ports): string {
  const mask = (text: string) => text.replaceAll(/\b[3-6]\d{4}\b/g, 'EPHEMERAL')
  const ordered = Object.entries(inspected).map(([name, bindings]) => [
    name,
    bindings?.toSorted((a, b) => Number(a.HostPort) - Number(b.HostPort)) ?? bindings,
  ])
  return [mask(JSON.stringify(ordered)), ...listed.map(mask).sort()].join('\n')
}

/** The ports of a container right after its start, and after its stop. */
async function lifeOf(network: string, options: string): Promise<readonly Ports[]> {
  const id = await sh(`docker create --network ${network} ${options} ${image} sleep 1000`)
  const created = await portsOf(id)
  await request('POST', `/containers/${id}/start`)
  const running = await portsOf(id)
  await request('POST', `/containers/${id}/stop?t=0`)
  return [created, running, await portsOf(id)]
}

const networks = fixture(() =>
  sh(`docker network create --ipv6 --subnet fd00:1::/64 bridge6
    docker network create -d midonet --ipv6 --subnet fd00:2::/64 midonet6
    docker network create -d midonet a-midonet4`),
)

const running = fixture(async () => {
  await networks()
  await engine.sleeper('box', 'a-midonet4')
})

test.serial('the commands of the guide show a published port', async (t) => {
  await followGuide(t, engine, 'Use the Docker CLI and Compose')
  t.deepEqual((await engine.docker('port', 'web')).stdout, '', 'Docker itself shows no port')
  await sh('docker rm -f web')
})

test.serial('only root can connect', async (t) => {
  const connectAs = async (user: number) => {
    const script = `process.setuid(${user})
      net.connect('${proxySocket}').on('error', (error) => console.log(error.code)).end()`
    return (await engine.run(process.execPath, '-e', script)).stdout
  }
  t.deepEqual([await connectAs(0), await connectAs(65534)], ['', 'EACCES\n'])
})

test.serial('a dual-stack container has the ports that it has on a bridge', async (t) => {
  await networks()
  const options = [
    ...['-p 80', '-p 8080:80', '-p 7000-7002:70-72', '-p 7100-7110:90', '-p 5353:53/udp', '-p 53'],
    ...['-p 127.0.0.1:8081:81', `-p ${hostAddress}::82/udp`, '-p [::1]:8083:83'],
    ...['--expose 9', '--expose 100-101/udp'],
  ].join(' ')
  const expected = (await lifeOf('bridge6', options)).map(masked)
  t.regex(expected[1] ?? '', /"HostIp":"::","HostPort":"7002"/)
  t.deepEqual((await lifeOf('midonet6', options)).map(masked), expected)
})

test.serial('the reported port is reachable, also on both drivers', async (t) => {
  await networks()
  await sh(`docker run -d --name both --network bridge6 -p 80 --expose 9 ${image} httpd -f`)
  const onBridge = await portsOf('both')
  const check = async (hostAddresses: readonly string[]) => {
    const { inspected, listed } = await portsOf('both')
    const bindings = inspected['80/tcp'] ?? []
    t.deepEqual(bindings.map(({ HostIp }) => HostIp).sort(), hostAddresses)
    t.is(inspected['9/tcp'], null)
    t.is(listed.length, hostAddresses.length + 1)
    const port = Number(bindings.find(({ HostIp }) => HostIp === '0.0.0.0')?.HostPort)
    const fetch = () => engine.fetch(hostAddress, port, 'ip', 'netns', 'exec', 'outside')
    await eventually(t, async () => (await fetch()).stdout, /html/i)
  }
  await sh('docker network connect midonet6 both')
  t.deepEqual(await portsOf('both'), onBridge, 'the bridge is still the gateway')
  await sh('docker network disconnect bridge6 both')
  await check(['0.0.0.0', '::'])
  await sh('docker network connect bridge both; docker network connect a-midonet4 both')
  await sh('docker network disconnect midonet6 both')
  const { inspected } = await portsOf('both')
  t.true((inspected['80/tcp'] ?? []).length > 0)
  await sh('docker network disconnect bridge both')
  await check(['0.0.0.0', '::'])
})

test.serial('attach and exec carry input, output, the end of input and the status', async (t) => {
  await running()
  const sums = await sh(`head -c 8000000 /dev/urandom >/run/random; md5sum </run/random
    docker exec -i box cat </run/random | md5sum`)
  t.regex(sums, /^(\w{32}) +-\n\1 +-$/)
  const script = `sh -c 'wc -c; echo error >&2; exit 3'`
  const attached = await runProxied(
    engine,
    `echo input | docker run -i --network none ${image} ${script}`,
  )
  t.deepEqual(attached, { code: 3, stdout: '6\n', stderr: 'error\n' })
  t.is(await sh('docker exec -t box tty'), '/dev/pts/0')
  t.regex((await runProxied(engine, 'docker exec missing true')).stderr, /No such container/)
})

test.serial('a build receives its context, with BuildKit through a session', async (t) => {
  // Later versions of the CLI need the buildx plugin for BuildKit.
  const hasBuildKit = (await sh('docker --version')).includes(' 20.10')
  await sh(`mkdir /run/context; cd /run/context; head -c 3000000 /dev/urandom >data
    printf 'FROM scratch\\nCOPY data /\\n' >Dockerfile`)
  t.regex(await sh('DOCKER_BUILDKIT=0 docker build -q /run/context'), /^sha256:/)
  if (!hasBuildKit) return
  await sh('DOCKER_BUILDKIT=1 docker build -o /run/output /run/context')
  t.is(await sh('cmp /run/context/data /run/output/data && echo same'), 'same')
})

if (isLong) {
  const cases = [
    ['exposed ports only', '', '--expose 80 --expose 53/udp'],
    ['no ports', '', ''],
    ['all exposed ports published', '', '-P --expose 80-82'],
    ['an internal network', '--internal', '-p 80 --expose 9'],
  ] as const
  for (const [at, [title, flags, options]] of cases.entries())
    test.serial(`as on a bridge: ${title}`, async (t) => {
      const lifeOn = async (driver: string, subnet: string) => {
        const create = `docker network create -d ${driver} --ipv6 --subnet ${subnet} ${flags}`
        return (await lifeOf(await sh(`${create} ${driver}-${at}`), options)).map(masked)
      }
      const expected = await lifeOn('bridge', `fd00:3:${at}::/64`)
      t.deepEqual(await lifeOn('midonet', `fd00:4:${at}::/64`), expected)
    })

  test.serial("ports on Docker's gateway bridge are not listed twice", async (t) => {
    await sh('docker network create -d midonet -o org.midonet.gateway=docker gateway')
    await engine.sleeper('behind', 'gateway', '-p', '8090:80')
    const direct = await engine.mustDocker('port', 'behind')
    t.regex(direct, /8090/)
    t.is(await sh('docker port behind'), direct)
  })

  test.serial('streams survive a silence of more than a minute', async (t) => {
    await running()
    await sh(`docker run -d --name late --network none ${image} sh -c 'sleep 65; echo late'`)
    // Docker locks a container during a copy, so the copy has a separate one.
    await engine.sleeper('target', 'none')
    const scripts = [
      'docker logs -f late',
      'docker wait late',
      '(sleep 65; echo input) | docker exec -i box cat',
      `echo | docker exec -i box sh -c 'cat >/dev/null; sleep 65; echo output'`,
      '(sleep 65; tar -C /etc -c passwd) | docker cp - target:/tmp && docker exec target ls /tmp',
    ]
    t.deepEqual(await Promise.all(scripts.map(sh)), ['late', '0', 'input', 'output', 'passwd'])
  })

  test.serial('the proxy survives restarts of the agent and of Docker', async (t) => {
    await networks()
    await engine.sleeper(
      'kept',
      'a-midonet4',
      '-p',
      '8091:80',
      '--expose=9',
      '--restart=always',
      '--stop-timeout=0',
    )
    const before = await portsOf('kept')
    t.is(before.listed.length, 3)
    await engine.stopAgent('KILL')
    await engine.startAgent()
    t.deepEqual(await portsOf('kept'), before)
    await engine.stopDocker()
    const { stderr } = await runProxied(engine, 'docker ps')
    t.regex(stderr, /cannot connect to Docker at .*; check that Docker is running/)
    await engine.startDocker()
    await eventually(t, () => portsOf('kept'), before)
  })
}
