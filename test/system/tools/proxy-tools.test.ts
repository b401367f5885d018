/** Compose 5, Traefik and Testcontainers through the Docker API proxy. They run inside the machine. */
import { existsSync } from 'node:fs'
import test from 'ava'
import { project } from '../../../packaging/project.ts'
import { downloaded } from '../../downloads/catalog.ts'
import { Engine, hostAddress, image } from '../../lab/engine.ts'
import { sectionOf } from '../../lab/install/manual.ts'
import { eventually } from '../../wait.ts'
import {
  followGuide,
  guide,
  proxySettings,
  proxySocket,
  runProxied,
  serve,
} from './proxy-machine.ts'

let engine: Engine

test.before(async () => {
  engine = await Engine.start([], proxySettings)
})

test.after.always(() => engine?.close())

/** Returns the response to a request from outside the machine. */
async function fetchFromOutside(port: number, host = hostAddress): Promise<string> {
  const wget = ['wget', '-qO-', '--header', `Host: ${host}`, `http://${hostAddress}:${port}/`]
  const { stdout, stderr } = await engine.outside('timeout', '5', 'busybox', ...wget)
  return `${stdout}${stderr}`.trim()
}

test.serial('Compose 5 shows an ephemeral port', async (t) => {
  const web = { image, command: ['sh', '-c', serve], ports: ['80'], expose: ['9'] }
  const file = JSON.stringify({ services: { web }, networks: { default: { driver: 'midonet' } } })
  const program = `${downloaded('conda-compose')}/bin/docker-compose`
  const compose = async (words: string) => {
    const script = `echo '${file}' | COMPOSE_MENU=0 ${program} -f - -p store ${words}`
    const { code, stdout, stderr } = await runProxied(engine, script)
    t.is(code, 0, stderr)
    return stdout.trim()
  }
  await compose('up -d --pull never')
  const binding = await compose('port web 80')
  t.regex(binding, /^0\.0\.0\.0:[1-9]\d+$/)
  await eventually(t, () => fetchFromOutside(Number(binding.split(':')[1])), 'served')
  t.regex(await compose('ps'), new RegExp(`9/tcp, ${binding}->80/tcp`))
  await compose('down --timeout 0')
})

test.serial(
  'Traefik finds the ports of containers, also after a restart of the agent',
  async (t) => {
    await followGuide(t, engine, 'Use the Docker CLI and Compose')
    // The engine of another release sees only a few of this machine's folders.
    const copy = '/var/lib/midonet/traefik'
    t.like(await engine.run('cp', `${downloaded('conda-traefik')}/bin/traefik`, copy), { code: 0 })
    // The program needs the dynamic loader, which the image lacks.
    const mounts = ['/lib', '/lib64']
      .filter(existsSync)
      .map((path) => `-v ${path}:${path}:ro`)
      .join(' ')
    const offline = '--global.checknewversion=false --global.sendanonymoususage=false'
    await followGuide(t, engine, 'Use Traefik', (commands) =>
      commands.replace('traefik:v3', `${mounts} -v ${copy}:/traefik ${image} /traefik ${offline}`),
    )
    await eventually(t, () => fetchFromOutside(80, 'web.example'), 'served')
    await engine.stopAgent()
    await engine.startAgent()
    const label = 'traefik.http.routers.late.rule=Host(`late.example`)'
    const options = ['--network', 'shop', '--expose', '80', '--label', label]
    await engine.mustDocker('run', '-d', ...options, image, 'sh', '-c', serve)
    await eventually(t, () => fetchFromOutside(80, 'late.example'), 'served')
    await engine.mustDocker('rm', '-f', 'traefik', 'web')
  },
)

test.serial('Testcontainers starts a container and connects to its mapped port', async (t) => {
  await engine.mustDocker('network', 'create', '-d', 'midonet', 'tests')
  const example = /```js\n(.*?)```/s.exec(sectionOf(guide, 'Use Testcontainers'))?.[1] ?? ''
  const script = `import { GenericContainer } from 'testcontainers'
    ${example.replace("'IMAGE')", `'${image}').withCommand(['sh', '-c', '${serve}'])`).replace('shop', 'tests')}
    console.log((await (await fetch(url)).text()).trim())
    console.log((await container.exec(['echo', 'executed'])).output.trim())
    await container.stop()`
  const variables = [`DOCKER_HOST=unix://${proxySocket}`, 'TESTCONTAINERS_RYUK_DISABLED=true']
  const node = [process.execPath, '--input-type=module', '-e', script]
  const { stdout, stderr } = await engine.run('env', '-C', project, ...variables, ...node)
  t.is(stdout, 'served\nexecuted\n', stderr)
})
