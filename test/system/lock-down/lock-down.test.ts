/** An application goes from Docker's bridge to an enforced policy and back, with each version of Compose. */
import test from 'ava'
import { image } from '../../lab/engine.ts'
import { lanResolver, privateName } from '../../lab/round-trip/world.ts'
import { eventually } from '../../wait.ts'
import { server, useMachine } from './world.ts'

const create = useMachine()

const forge = {
  'compose.yaml': `version: "3.9"
x-server: &server { ${server} }
services:
  web:
    <<: *server
    dns: ${lanResolver} # the office
    env_file: web.env
    expose: [3001, 3000]
    ports: ["9002:4002", "127.0.0.1:9001:4001/udp"]
    labels: [traefik.enable=true]
    networks: [default, back]
    depends_on: [db]
  db:
    <<: *server
    volumes: [/data]
    environment: { PASSWORD: "\${PASSWORD}" }
    networks: [back]
  worker: { <<: *server, volumes_from: [db] }
  paused: *server
  sidecar: { <<: *server, command: sleep 600, network_mode: "service:web" }
  backup: { <<: *server, profiles: [tools], networks: [back] }
networks:
  default:
    driver_opts:
      com.docker.network.bridge.name: br-forge
      com.docker.network.driver.mtu: 1400
  back: { internal: true }
`,
  'docker-compose.override.yml':
    'version: "3.9"\n# My own settings\nservices:\n  db:\n    volumes:\n      - /more # keep\n',
  'web.env': 'TOKEN=hunter2\n',
  '.env': 'PASSWORD=hunter2\n',
}

for (const version of ['1.29', '2.26', '5'] as const) {
  test.serial(
    `Compose ${version}: three commands lock down an application, and one releases it`,
    async (t) => {
      t.timeout(300_000)
      const app = await create('forge', version, forge)
      const { folder, project, world } = app
      t.teardown(() => app.remove())
      await folder.compose('up -d --scale worker=2')
      await folder.compose('stop paused')
      await folder.must('chmod 640 docker-compose.override.yml')
      await app.exec('db', 'sh', '-c', 'echo precious >/data/file')
      const [shape, ids] = [await app.shape(), await app.ids()]
      const midonet = async (words: string) => {
        const output = await folder.must(`midonet ${words}`)
        t.log(`$ midonet ${words}\n${output}`)
        t.notRegex(output, /hunter2/)
        t.deepEqual(await app.shape(), shape, words)
        t.is((await app.exec('db', 'cat', '/data/file')).stdout, 'precious\n')
        return output
      }

      t.regex(await midonet('observe --dry-run'), /^\+ db org.midonet.observe: true$/m)
      t.regex((await folder.run('midonet observe')).stderr, /no terminal to ask; add --yes/)
      t.deepEqual([folder.read(), await app.ids()], [forge, ids])

      const observed = await midonet('observe --yes')
      t.regex(observed, /6 of 6 services are observed/)
      t.regex(observed, /loses the option com.docker.network.bridge.name/)
      t.deepEqual([await app.driver(), await app.driver('back')], ['midonet', 'midonet'])
      t.regex((await app.exec('worker', 'ip', 'link', 'show', 'eth0')).stdout, /mtu 1400/)
      t.false(await app.reaches('db', '44.1.0.9'), 'the network is still internal')
      const web = (await app.containers()).find(({ service }) => service === 'web')
      t.is(web?.labels[`traefik.http.services.web-${project}.loadbalancer.server.port`], '3000')
      t.true(await app.reaches('web', 'db'))
      t.true(await app.reaches('sidecar', 'api.example.com'))
      await app.exec('web', 'nslookup', privateName)

      t.regex(
        await midonet('enforce --yes'),
        /^db +web:80 +nothing$.*any:4002.*host:4001\/udp.*6 of 6 services are enforced/ms,
      )
      t.true(await app.reaches('sidecar', 'db'))
      t.true(await app.reaches('web', 'api.example.com'))
      t.false(await app.reaches('worker', 'web'))
      t.false(await app.reaches('web', 'www.example.com', 81))

      const running = await app.ids()
      await eventually(
        t,
        () => folder.must('midonet allow'),
        /midonet allow web www.example.com:PORT/,
      )
      const number =
        /^(\d) +web +www.example.com/m.exec(await folder.must('midonet allow'))?.[1] ?? ''
      const shown = await folder.inTerminal('midonet allow', number, '81')
      t.regex(shown, /web may now reach www.example.com:81.*status 0/s)
      t.notRegex(shown, /.{81}/)
      t.regex(await midonet('allow --yes backup db:80'), /db now accepts backup:80/)
      t.true(await app.reaches('web', 'www.example.com', 81))
      t.regex(
        await folder.compose('run --rm --no-deps -T backup sh -c "sleep 1 | timeout 9 nc db 80"'),
        /hello/,
      )
      t.deepEqual(await app.ids(), running)

      // The files alone give the same policy, and then no container needs to be replaced.
      await midonet('enforce --yes')
      t.true(await app.reaches('web', 'www.example.com', 81))
      const enforced = await app.ids()
      await midonet('enforce --yes')
      t.deepEqual(await app.ids(), enforced)
      t.regex(await midonet('observe --dry-run'), /This opens .*web/)

      await midonet('enforce --remove --yes')
      t.deepEqual(folder.read(), forge)
      t.is(await folder.must('stat -c %a:%u docker-compose.override.yml'), '640:1000\n')
      t.is(await app.driver(), 'bridge')
      t.deepEqual((await world.engine.status()).problems, [])
    },
  )

  test.serial(
    `Compose ${version}: a failed command restores the files, the containers and their volumes`,
    async (t) => {
      t.timeout(300_000)
      // The first service does not start on the driver, and the second is healthy only while it reaches a server.
      const files = (ports: string) => ({
        'docker-compose.yml': `services:
  db:
    { ${server}, volumes: [/data], ports: [${ports}], healthcheck:
      { test: "[ -e /tmp/lenient -o ! -e /data/strict ] || nc -w 1 44.1.0.9 81 </dev/null", interval: 1s, retries: 1 } }
  web: { image: ${image}, stop_signal: SIGKILL, command: sleep 600, depends_on: { db: { condition: service_healthy } } }
`,
      })
      const app = await create('failing', version, files('"[::]:5353:53/udp"'))
      const { folder } = app
      t.teardown(() => app.remove())
      await folder.compose('up -d')
      const shape = await app.shape()
      const fails = async (words: string, cause: RegExp) => {
        const before = folder.read()
        const { code, stderr } = await folder.run(`midonet ${words}`)
        t.log(stderr)
        t.is(code, 1)
        t.regex(stderr, cause)
        t.regex(stderr, /are as they were before/)
        t.deepEqual([folder.read(), await app.shape()], [before, shape])
      }
      await fails('observe --yes', /udp/i)
      t.is(await app.driver(), 'bridge')

      await folder.write(files(''))
      await folder.compose('up -d')
      await folder.must('midonet observe --yes')
      // Only the next container of the service makes the connection that was never observed.
      const [{ id = '' } = {}] = await app.containers()
      await folder.must(`docker exec ${id} sh -c 'touch /tmp/lenient /data/strict'`)
      await fails('enforce --yes', /unhealthy/)
      t.true(await app.reaches('web', 'db'))
    },
  )
}

test.serial('the replicas behind a VIP are locked down by its name', async (t) => {
  t.timeout(300_000)
  const labels = 'labels: { org.midonet.vip: api, org.midonet.vip.publish: "9003:4003" }'
  const app = await create('replicas', '5', {
    'compose.yaml': `services:
  web: { ${server}, ${labels}, deploy: { replicas: 2 } }
  client: { ${server} }
  idle: { ${server} }
networks:
  default: { driver: midonet }
`,
  })
  t.teardown(() => app.remove())
  await app.folder.compose('up -d')
  await app.folder.must('midonet observe --yes')
  await eventually(t, () => app.reaches('client', 'api'), true)
  const enforced = await app.folder.must('midonet enforce --yes')
  t.regex(enforced, /^client +nothing +api:80$.*^web +any:4003 client:80 +nothing$/ms)
  await eventually(t, () => app.reaches('client', 'api'), true)
  t.false(await app.reaches('idle', 'api'))
  await app.folder.must('midonet allow --yes idle api:80')
  await eventually(t, () => app.reaches('idle', 'api'), true)
})
