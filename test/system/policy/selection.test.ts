/** Every command that takes a name gets a container, a service, a project and a network of a real Compose project. */
import test from 'ava'
import { composeWith } from '../../lab/docker/compose.ts'
import { engine } from '../../lab/docker/shared-engine.ts'
import { image } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

/** `app` and `db` keep calling each other. With `isNamed`, no name shows their service or project. */
function fileOf(project: string, isNamed: boolean): string {
  const service = (name: string, peer: string) => ({
    image,
    container_name: isNamed ? `${name}${project.length}x` : undefined,
    command: ['sh', '-c', `httpd -h /www; while sleep 0.3; do nc -w 1 ${peer} 80 -e true; done`],
    stop_signal: 'SIGKILL',
    dns: '169.254.0.53',
    labels: { 'org.midonet.egress': `${peer}:80`, 'org.midonet.observe': 'true' },
  })
  return JSON.stringify({
    services: { app: service('app', 'db'), db: service('db', 'app') },
    networks: {
      default: { driver: 'midonet', name: isNamed ? `lan${project.length}` : undefined },
    },
  })
}

const compose = (project: string, isNamed: boolean, ...words: string[]) =>
  composeWith(engine, '5', fileOf(project, isNamed), '-p', project, ...words)

async function output(command: string, name: string): Promise<string> {
  const { code, stdout, stderr } = await engine.midonet(...command.replace('NAME', name).split(' '))
  return `${code} ${stderr}${stdout}`
}

const lists = '^0 .*APP'
const several = '^[12] .*has several containers.*APP'
const needsNetwork = '^1 .*specify a network: NET'

/** The exit status and the output for the container, the service, the project and the network. */
const table: Readonly<Record<string, readonly [string, string, string, string]>> = {
  'ps NAME': [lists, lists, lists, lists],
  'flows NAME': [lists, lists, lists, lists],
  'flows --from NAME': [lists, lists, lists, lists],
  'flows --to NAME': [lists, lists, lists, lists],
  'events NAME': [lists, lists, lists, lists],
  'policy show NAME': [lists, lists, lists, lists],
  'inspect NAME': ['^0 Container APP', '^0 Container APP', several, '^0 Network NET'],
  'trace NAME db:80': ['^0 .* can reach', '^0 .* can reach', '^1 .*is a project', '^1 .*network'],
  'trace db NAME:80': ['^0 .* can reach', '^0 .* can reach', '^1 .*is a project', '^1 .*network'],
  'capture -c 1 NAME': ['^0 ', '^0 ', several, several],
  'policy report NAME': ['^[01] .*:80', '^[01] .*:80', several, several],
  'policy suggest NAME': [needsNetwork, needsNetwork, '^0 .* app:\n', '^0 .* app:\n'],
}

for (const isNamed of [false, true]) {
  const variant = isNamed ? 'with container_name' : 'with generated names'
  const [app, net, other] = isNamed
    ? ['app4x', 'lan4', 'app5x']
    : ['shop-app-1', 'shop_default', 'store-app-1']

  test.serial(`every command takes every kind of name ${variant}`, async (t) => {
    // A removed project has had the same services.
    t.like(await compose('store', isNamed, 'up', '-d'), { code: 0 })
    await eventually(t, () => output('flows --from NAME', other), new RegExp(other))
    await compose('store', isNamed, 'down')
    t.like(await compose('shop', isNamed, 'up', '-d'), { code: 0 })
    t.teardown(() => compose('shop', isNamed, 'down'))
    for (const command of ['flows --from NAME', 'flows --to NAME'])
      await eventually(t, () => output(command, app), new RegExp(`^0 .*${app}`, 's'))
    const wrong: string[] = []
    for (const [command, patterns] of Object.entries(table))
      for (const [at, name] of [app, 'app', 'shop', net].entries()) {
        const expected = new RegExp(`${patterns[at]}`.replace('APP', app).replace('NET', net), 's')
        const text = await output(command, name)
        if (!expected.test(text) || text.includes(other)) wrong.push(`${command} ${name}: ${text}`)
      }
    t.deepEqual(wrong, [])
  })

  test.serial(`a service of several projects is never merged silently ${variant}`, async (t) => {
    for (const project of ['shop', 'store']) {
      t.like(await compose(project, isNamed, 'up', '-d'), { code: 0 })
      t.teardown(() => compose(project, isNamed, 'down'))
    }
    await eventually(t, () => output('flows --from NAME', other), new RegExp(other))
    const wrong: string[] = []
    // A destination means what the source would resolve.
    t.regex(
      await output('trace shop-db NAME:80', 'app'),
      new RegExp(`^0 .*port ${app}: output`, 's'),
    )
    t.regex(await output('policy suggest NAME', 'app'), new RegExp(`^1 .*network: ${net}, \\w+`))
    for (const command of Object.keys(table).filter((words) => !/^trace db|suggest/.test(words))) {
      const [plain, qualified] = [await output(command, 'app'), await output(command, 'shop-app')]
      if (!/projects shop, store; .*shop-app, store-app/.test(plain))
        wrong.push(`${command} app: ${plain}`)
      if (!/^[01] /.test(qualified) || /store|app5x|error/.test(qualified))
        wrong.push(`${command} shop-app: ${qualified}`)
    }
    t.deepEqual(wrong, [])
  })
}

test.serial('an entry that admits several projects is reported', async (t) => {
  await engine.mustDocker('network', 'create', '-d', 'midonet', 'proxy')
  const file = JSON.stringify({
    services: { app: { image, command: 'sleep 1000', stop_signal: 'SIGKILL' } },
    networks: { default: { external: true, name: 'proxy' } },
  })
  await engine.sleeper('db', 'proxy', '--label', 'org.midonet.ingress=app:5432')
  const problems = async () => (await engine.status()).problems.join('\n')
  await composeWith(engine, '5', file, '-p', 'shop', 'up', '-d')
  await eventually(t, () => output('ps NAME', 'shop'), /shop-app-1/)
  t.is(await problems(), '')
  await composeWith(engine, '5', file, '-p', 'store', 'up', '-d')
  await eventually(t, problems, /"app:5432".* projects shop, store; .* such as shop\/app:5432/)
  await composeWith(engine, '5', file, '-p', 'store', 'down')
  await eventually(t, problems, '')
})
