/** The unusual projects: the commands find their files, or stop before any change. */
import test, { type ExecutionContext } from 'ava'
import { image } from '../../lab/engine.ts'
import type { Application } from './application.ts'
import { server, useMachine } from './world.ts'

const create = useMachine()
const pair = `services:\n  web: { ${server} }\n  db: { ${server} }\n`

async function start(t: ExecutionContext, ...settings: Parameters<typeof create>) {
  t.timeout(200_000)
  const app = await create(...settings)
  t.teardown(() => app.remove())
  await app.folder.compose('up -d')
  return app
}

/** Returns the message of a command that must change nothing. */
async function refuses(t: ExecutionContext, app: Application, words: string, cause: RegExp) {
  const before = [app.folder.read(), await app.ids()]
  const { code, stderr } = await app.folder.run(`midonet ${words}`)
  t.log(stderr)
  t.is(code, 1)
  t.regex(stderr, cause)
  t.deepEqual([app.folder.read(), await app.ids()], before)
  return stderr
}

for (const version of ['1.29', '2.26', '5'] as const)
  test.serial(`Compose ${version}: a pending change is never deployed`, async (t) => {
    const text = (value: string, internal = false) =>
      `services:\n  web: { ${server}, env_file: web.env, environment: [A=${value}] }\n` +
      `  db: { ${server.replace(image, `"db:\${TAG:-one}"`)} }\nnetworks: { default: { internal: ${internal} } }\n`
    const app = await create('pending', version, { 'compose.yaml': text('1'), 'web.env': 'B=1' })
    const { folder } = app
    t.timeout(200_000)
    t.teardown(() => app.remove())
    await folder.must(`docker tag ${image} db:one; docker tag ${image} db:two`)
    await folder.compose('up -d')
    for (const [files, cause] of [
      [{ 'compose.yaml': text('2') }, /a change for web,/],
      [{ 'web.env': 'B=2' }, /a change for web,/],
      [{ '.env': 'TAG=two' }, /a change for db,/],
      [{ 'compose.yaml': text('1', true) }, /network pending\d+_default differs/],
    ] as const) {
      await folder.write(files)
      await refuses(t, app, 'observe --yes', cause)
      await folder.write({ 'compose.yaml': text('1'), 'web.env': 'B=1', '.env': '' })
    }
    await folder.must(`docker commit ${(await app.ids())[0]} db:one`)
    await refuses(t, app, 'observe --yes', /the image of db has changed/)
    await folder.must(`docker tag ${image} db:one; midonet observe --yes; midonet enforce --yes`)

    // An entry that the user has only typed into the file is pending too.
    await folder.must(`sed -i 's/ingress: none/ingress: any/' compose.override.yaml`)
    await folder.must('midonet allow --yes --ingress db web:81')
    t.notRegex(await folder.must('midonet policy show db'), /any/)
  })

test.serial('mistakes get a remedy, and change nothing', async (t) => {
  const app = await start(t, 'mistakes', '5', { 'compose.yaml': pair })
  await refuses(t, app, 'enforce --yes', /has not been observed.*first run: midonet observe/)
  await refuses(t, app, 'enforce --remove --yes', /no line of these commands/)
  await refuses(t, app, 'observe --yes -f other.yaml', /other.yaml does not exist/)
  await refuses(t, app, 'observe --yes --unfiltered nope', /no service has the network nope/)
  t.regex((await app.folder.run('cd /tmp; midonet observe')).stderr, /no Compose file here/)
  t.regex(await app.folder.inTerminal('midonet observe', 'n'), /nothing was changed\nstatus 1/)
  t.regex(await app.folder.inTerminal('midonet observe', ''), /2 of 2 services are observed/)
  await app.folder.must(
    `cd /tmp; COMPOSE_FILE=compose.yaml:other.yaml midonet enforce --yes -p ${app.project}`,
  )
  await refuses(t, app, 'allow --yes', /specify a service and an entry/)
  await refuses(t, app, 'allow web db:80', /add --yes/)
  await refuses(t, app, 'allow --yes wbe db:80', /web/)
  await refuses(t, app, 'allow --yes web https://example.com', /invalid entry/)
  t.regex(await app.folder.must('midonet allow --dry-run web dbb:80'), /Did you mean db\?/)
  await app.folder.must('chmod a-w compose.override.yaml')
  await refuses(t, app, 'allow --yes web db:80', /you may not write compose.override.yaml/)
  await app.folder.must('mv compose.yaml moved')
  await refuses(t, app, 'observe --yes', /which this host lacks.*Portainer/)
})

test.serial(
  'an external network moves by the printed steps, or stays open on request',
  async (t) => {
    const text = `services:\n  web: { ${server}, networks: [default, edge] }\nnetworks: { edge: { external: true } }\n`
    const proxy = await create('proxy', '5', { 'compose.yaml': text })
    await proxy.folder.must('docker network create edge')
    await proxy.folder.compose('up -d')
    const app = await start(t, 'behind', '5', { 'compose.yaml': text })
    t.teardown(() => proxy.remove())
    const message = await refuses(
      t,
      app,
      'observe --yes',
      /also used by project proxy5.*--unfiltered edge/s,
    )
    t.regex(
      await app.folder.must('midonet observe --yes --unfiltered edge'),
      /web stays open on edge/,
    )
    await app.folder.must('midonet enforce --yes; midonet enforce --remove --yes')
    await app.folder.must(message.match(/^ {2}.*/gm)?.join('\n') ?? '')
    t.notRegex(await app.folder.must('midonet observe --yes'), /stays open/)
    t.true((await proxy.containers()).every(({ isRunning }) => isRunning))
  },
)

test.serial('a network with a stranger is not removed', async (t) => {
  const app = await start(t, 'stranger', '2.26', { 'compose.yaml': pair })
  await app.world.engine.sleeper('visitor', `${app.project}_default`)
  t.teardown(() => app.world.engine.docker('rm', '-f', 'visitor'))
  await refuses(t, app, 'observe --yes', /also used by container visitor/)
})

for (const version of ['1.29', '5'] as const) {
  test.serial(`Compose ${version}: an override with shared anchors stays as it is`, async (t) => {
    const override = 'services:\n  web: &both\n    labels: { tier: x }\n  db: *both\n'
    const files = { 'compose.yaml': pair, 'compose.override.yml': override }
    const app = await start(t, 'anchors', version, files)
    await app.folder.must('midonet observe --yes; midonet enforce --yes')
    t.is(app.folder.read()['compose.override.yml'], override)
    const ids = await app.ids()
    await app.folder.compose('up -d')
    t.deepEqual(await app.ids(), ids)
    t.false(await app.reaches('web', 'db'))
    await app.folder.must('midonet enforce --remove --yes')
    t.deepEqual(app.folder.read(), files)
  })

  test.serial(
    `Compose ${version}: an update that removes a service does not block the commands`,
    async (t) => {
      const app = await start(t, 'update', version, { 'compose.yaml': pair })
      await app.folder.must('midonet observe --yes; midonet enforce --yes')
      await app.folder.write({ 'compose.yaml': pair.replace(/ {2}db.*\n/, '') })
      t.regex(await app.folder.must('midonet enforce --yes'), /db no longer exists/)
      await app.folder.compose('up -d')
      t.is((await app.ids()).length, 2)
    },
  )
}

test.serial(
  'a project that is started with options keeps them, and a link stays a link',
  async (t) => {
    t.timeout(200_000)
    const web = `services:\n  web: { ${server}, environment: ["A=\${A}"] }\n`
    const app = await create('typed', '2.26', {
      'base.yml': web,
      'real.yml': 'services: {}\n',
      'prod.env': 'A=1',
    })
    const { folder } = app
    t.teardown(() => folder.compose('-p live -f base.yml down'))
    await folder.compose('-p live --env-file prod.env -f base.yml up -d')
    const command = /^ {2}(docker-compose .*compose.midonet.yaml.*)$/m.exec(
      await folder.must('midonet observe --yes'),
    )?.[1]
    t.is(
      command,
      'docker-compose -p live --env-file prod.env -f base.yml -f compose.midonet.yaml up -d',
    )
    await folder.must(
      'mv compose.midonet.yaml real.yml; ln -s real.yml compose.midonet.yaml; midonet enforce --yes',
    )
    t.regex(await folder.must('test -L compose.midonet.yaml; cat real.yml'), /egress: none/)
    t.notRegex(await folder.must(`${command} 2>&1`), /Recreate/)
  },
)

test.serial('a list that the user has written is extended where it is', async (t) => {
  const text =
    `services:\n  web:\n    { ${server}, dns: 169.254.0.53, labels: { org.midonet.egress: "\${FIRST}" } }\n` +
    'networks: { default: { driver: midonet } }\n'
  const files = { 'compose.yaml': text, '.env': 'FIRST=api.example.com:80' }
  const app = await start(t, 'written', '5', files)
  await app.folder.must('midonet allow --yes web www.example.com:80')
  t.deepEqual(Object.keys(app.folder.read()).sort(), ['.env', 'compose.yaml'])
  t.regex(app.folder.read()['compose.yaml'] ?? '', /"\$\{FIRST\} www.example.com:80"/)
  t.true(await app.reaches('web', 'www.example.com'))
  t.regex(await app.folder.must('midonet enforce --remove --yes'), /you have written for web stay/)
  t.deepEqual(app.folder.read(), files)
  t.false(await app.reaches('web', 'www.example.com'))
})

for (const version of ['2.26', '5'] as const)
  test.serial(
    `Compose ${version}: a profile that was never set up does not block the others`,
    async (t) => {
      const unused = `  extra: { ${server}, profiles: [extra], env_file: missing.env }\n  job: { ${server}, profiles: [job] }\n`
      const app = await start(t, 'profiles', version, { 'compose.yaml': pair + unused })
      t.regex(
        await app.folder.must('midonet observe --yes'),
        /no policy: extra\n.*3 of 3 services/s,
      )
      await app.folder.must('midonet enforce --yes; midonet enforce --remove --yes')
    },
  )
