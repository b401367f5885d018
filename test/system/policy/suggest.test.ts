/**
 * Observe mode and `midonet policy` with Compose 2, which also parses the suggestions. The host's resolver is a mock,
 * and all of 44.1.0.0/16 is outside the machine.
 */
import { once } from 'node:events'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import type { PolicyInForce, Suggestion } from '../../../api/policy.ts'
import type { FlowsResponse } from '../../../cli/midonet/flow-view.ts'
import { built } from '../../../packaging/project.ts'
import { downloaded } from '../../downloads/catalog.ts'
import { fixture } from '../../fixture.ts'
import { hostNamespaceOf, MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import { Engine, hostAddress, image } from '../../lab/engine.ts'
import { followTutorial } from '../../lab/install/tutorial.ts'
import { eventually } from '../../wait.ts'

const upstream = new MockUpstream({
  'example.com': ['44.1.0.1'],
  'api.example.com': { cname: 'edge.example.net' },
  'edge.example.net': ['44.1.0.2'],
  'batch.example.com': ['44.1.0.3'],
  'readiness-probe.example.com': ['44.1.0.4'],
  'unseen.example.com': ['44.1.0.5'],
})
let engine: Engine

test.after.always(async () => {
  upstream.close()
  await engine?.close()
})

test.afterEach.always((t) => {
  if (!t.passed) t.log(engine?.log('node'))
})

const start = fixture(async () => {
  engine = await Engine.start([], {}, (engine) => setResolvers(engine, '127.0.0.53'))
  await upstream.listen('127.0.0.53', 53, hostNamespaceOf(engine))
  const compose = `${downloaded('docker-sid')}/usr/libexec/docker/cli-plugins/docker-compose`
  // The engine of another release has its own mounts, but shares /run.
  const { code, stdout } = await run(`mkdir -p /run/bin /run/work
    printf '#!/bin/sh\\nexec ${process.execPath} ${join(built, 'bundle/cli.js')} "$@"\\n' >/run/bin/midonet
    printf '#!/bin/sh\\n[ $1 = compose ] || exec /usr/bin/docker "$@"\\nshift; exec ${compose} "$@"\\n' >/run/bin/docker
    chmod 755 /run/bin/*
    /usr/bin/docker tag ${image} busybox
    ip -n outside address add 44.1.0.0/16 dev lo`)
  if (code !== 0) throw new RangeError(`the host was not set up: ${stdout}`)
  const script = `require('http').createServer((_, reply) => reply.end('outside\\n')).listen(80, () => console.log('up'))`
  const server = engine.spawn('ip', 'netns', 'exec', 'outside', process.execPath, '-e', script)
  await once(server.stdout ?? server, 'data')
})

function run(script: string) {
  return engine.run(
    'sh',
    '-ec',
    `PATH=/run/bin:$PATH; cd /run/work 2>&- || :; exec 2>&1\n${script}`,
  )
}

async function must(t: ExecutionContext, script: string): Promise<string> {
  const { code, stdout } = await run(script)
  t.is(code, 0, `${script}\n${stdout}`)
  return stdout
}

async function json<T>(...words: string[]): Promise<T> {
  const { stdout, stderr } = await engine.midonet(...words, '--json')
  return JSON.parse(stdout || JSON.stringify(stderr))
}

/** Returns the lists of a suggestion by service. */
async function listsOf(network: string) {
  const { services } = await json<Suggestion>('policy', 'suggest', network)
  return Object.fromEntries(
    services.map((service) => [service.name, Object.values(service.driverOpts)]),
  )
}

test.serial('the tutorial', async (t) => {
  await start()
  await followTutorial(t, async (script) => (await run(`export HOME=/run/work\n${script}`)).stdout)
})

/** `any` is a keyword of lists, and `no` is one of YAML. */
const application = `name: store
x-server: &server
  image: busybox
  command: sh -c 'echo served >/tmp/index.html; httpd -p 81 -h /tmp; exec httpd -f -p 80 -h /tmp'
  dns: 169.254.0.53
services:
  proxy: { <<: *server, ports: ["8081:80"], networks: [front] }
  app: { <<: *server, deploy: { replicas: 2 }, networks: [front] }
  any: { <<: *server, networks: [back] }
  "no": { <<: *server, networks: [back] }
  job: { <<: *server, profiles: [job], networks: [front] }
networks:
  front:
    driver: midonet
    enable_ipv6: true
    ipam: { config: [{ subnet: 10.7.0.0/24 }, { subnet: "fd00:7::/64" }] }
    driver_opts: { org.midonet.router: store, org.midonet.observe: "\${OBSERVE:-false}" }
  back:
    driver: midonet
    ipam: { config: [{ subnet: 10.8.0.0/24 }] }
    driver_opts: { org.midonet.router: store, org.midonet.observe: "\${OBSERVE:-false}" }`

/** Runs every connection of the application. `compose` is the command with its files. */
async function runWorkload(t: ExecutionContext, compose: string, firstClient: number) {
  for (const name of ['proxy-1', 'app-1', 'app-2', 'any-1'])
    await eventually(
      t,
      async () => (await engine.exec(`store-${name}`, 'netstat', '-ltn')).stdout,
      /:80 /,
    )
  const db = await engine.address('store-any-1', 'store_back')
  const app6 = await engine.address6('store-app-2', 'store_front')
  const get = (from: string, target: string) =>
    `docker exec store-${from} timeout 20 wget -qO- http://${target}/`
  const clients = Array.from({ length: 10 }, (_, at) => `44.1.9.${firstClient + at}`)
  const published = `--retry 5 --retry-all-errors -sSm 20 http://${hostAddress}:8081`
  await must(
    t,
    [
      ...clients.map((client) => `ip netns exec outside curl --interface ${client} ${published}`),
      ...[get('proxy-1', 'app'), get('proxy-1', `[${app6}]:81`)],
      ...[get('app-1', db), get('app-2', 'api.example.com'), get('app-2', '44.1.0.9')],
      'docker exec store-app-1 nslookup -type=a readiness-probe.example.com',
      `docker exec store-no-1 ping -c 1 ${db}`,
      // The container is gone before the report of its connections.
      `${compose} run -T --rm --use-aliases job sh -c 'wget -qO- http://batch.example.com && wget -qO- http://app'`,
    ].join('\n'),
  )
}

test.serial(
  'a pasted suggestion runs the same workload without a denial, and denies the rest',
  async (t) => {
    await start()
    const observing = 'env OBSERVE=true docker compose -f store.yaml'
    await must(t, `cat >store.yaml <<'END'\n${application}\nEND\n${observing} up -d`)
    await runWorkload(t, observing, 1)
    await must(t, `${observing} down --timeout 0`)
    await engine.stopAgent()
    await engine.startAgent()
    t.deepEqual(await listsOf('store_front'), {
      app: [
        'job:80 proxy:80 proxy:81',
        'any@store_back:80 api.example.com:80 44.1.0.9:80 readiness-probe.example.com/icmp',
      ],
      job: ['none', 'app:80 batch.example.com:80'],
      proxy: ['any:80', 'app:80 app:81'],
    })
    t.deepEqual(await listsOf('store_back'), {
      any: ['app@store_front:80 no/icmp', 'none'],
      no: ['none', 'any@store_back/icmp'],
    })
    t.like(await json('policy', 'suggest', 'store_front'), { isComplete: true, notes: [] })

    const since = new Date().toISOString()
    const enforcing = 'docker compose -f store.yaml -f front.yaml -f back.yaml'
    await must(t, 'for one in front back; do midonet policy suggest store_$one >$one.yaml; done')
    await must(t, `${enforcing} up -d`)
    await runWorkload(t, enforcing, 101)
    const denials = async () =>
      (await json<FlowsResponse>('flows', '--dropped', '--since', since)).flows
    t.deepEqual(await denials(), [])

    const db = await engine.address('store-any-1', 'store_back')
    const unseen = [
      ...[
        `proxy-1 ${db} 80`,
        `app-1 ${db} 81`,
        'app-1 proxy 80',
        'no-1 any 80',
        'any-1 44.1.0.9 80',
      ],
      ...[
        'app-1 unseen.example.com 80',
        'app-1 readiness-probe.example.com 80',
        'proxy-1 api.example.com 80',
      ],
    ]
    const attempts = unseen.map(async (pair) => {
      const [from, ...target] = pair.split(' ')
      const { code } = await engine.exec(`store-${from}`, 'nc', '-w', '2', ...target, '-e', 'true')
      return code === 0 ? [pair] : []
    })
    t.deepEqual((await Promise.all(attempts)).flat(), [])
    await eventually(t, async () => (await denials()).length >= unseen.length, true)
    t.false(upstream.names.includes('unseen.example.com'))

    const [app] = await json<PolicyInForce[]>('policy', 'show', 'store-app-2')
    t.like(app, {
      mode: 'enforce',
      ingress: [{ entry: 'job:80', matchCount: 0 }],
      egress: [
        { matches: [{ address: db, name: 'store-any-1' }] },
        { matches: [{ address: '44.1.0.2', name: 'api.example.com' }] },
      ],
    })
    t.regex(
      await must(t, 'midonet policy show store_front'),
      /job:80 +no running container of project store has this name/,
    )
    await must(t, `${enforcing} down --timeout 0`)
  },
)

test.serial('a reset starts a new observation, and a killed agent is reported', async (t) => {
  await start()
  const error = async (...words: string[]) => (await engine.midonet('policy', ...words)).stderr
  await must(t, 'docker network create -d midonet plain')
  t.regex(
    await error('suggest', 'plain'),
    /no container on plain has run in observe mode; run midonet observe/,
  )
  t.regex(await error('suggest', 'plian'), /no network is named plian; /)
  await engine.sleeper(
    'box',
    'name=plain,driver-opt=org.midonet.observe=true',
    '--dns',
    '169.254.0.53',
  )
  await engine.sleeper('other', 'plain')
  await must(t, 'docker exec box wget -qO- http://example.com')
  t.deepEqual(await listsOf('plain'), { box: ['none', 'example.com:80'] })
  await engine.stopAgent('KILL')
  await engine.startAgent()
  await must(t, 'docker exec other ping -c 1 box')
  t.deepEqual(await listsOf('plain'), { box: ['other/icmp', 'example.com:80'] })
  t.regex(
    await must(t, 'midonet policy suggest plain'),
    /WARNING.*\n# The agent did not shut down normally/,
  )
  t.is(await must(t, 'midonet completion words -- policy reset pl'), 'plain\n')
  await must(t, 'midonet policy reset plain')
  t.like(await json('policy', 'suggest', 'plain'), { isComplete: true })
  t.deepEqual(await listsOf('plain'), { box: ['none', 'none'] })
  await must(t, 'docker exec box wget -qO- http://example.com')
  t.deepEqual(await listsOf('plain'), { box: ['none', 'example.com:80'] })
})

test.serial('suggest and reset take a project, and name the network of a service', async (t) => {
  await start()
  const error = async (...words: string[]) => (await engine.midonet('policy', ...words)).stderr
  const observed = () => must(t, 'midonet completion words -- policy reset blog')
  const file = `x-network: &network { driver: midonet, driver_opts: { org.midonet.observe: "$OBSERVE" } }
services:
  site: { image: busybox, command: sleep 600, dns: 169.254.0.53, networks: [front] }
  cache: { image: busybox, command: sleep 600, dns: 169.254.0.53, networks: [back] }
networks: { front: *network, back: *network }`
  const compose = (project: string, observes: boolean, command: string) =>
    must(t, `OBSERVE=${observes} docker compose -f blog.yaml -p ${project} ${command}`)
  await must(t, `cat >blog.yaml <<'END'\n${file}\nEND`)

  await compose('blog', false, 'up -d')
  for (const command of ['suggest', 'reset']) {
    t.regex(
      await error(command, 'blog'),
      /no container on blog_back has run in observe mode; run midonet observe/,
    )
    t.regex(await error(command, 'site'), /site is a service; specify a network: blog_front\n/)
    t.regex(await error(command, 'blog-cache-1'), /is a container; specify a network: blog_back\n/)
  }
  await compose('blog', false, 'down --timeout 0')

  for (const project of ['blog', 'blog_test']) {
    await compose(project, true, 'up -d')
    await must(t, `docker exec ${project}-site-1 wget -qO- http://example.com`)
    await compose(project, true, 'down --timeout 0')
  }
  t.regex(await must(t, 'midonet policy suggest blog'), /cache:.*site:.*example\.com:80/s)

  // A command that means a network must not discard the observations of a project with the same name.
  await must(t, 'docker network create -d midonet blog')
  t.regex(await error('reset', 'blog'), /no container on blog has run in observe mode/)
  await must(t, 'docker network rm blog')

  t.deepEqual(await json('policy', 'reset', 'blog'), [
    { network: 'blog_back' },
    { network: 'blog_front' },
  ])
  t.deepEqual(await json('policy', 'reset', 'blog_test_back'), { network: 'blog_test_back' })
  t.is(await observed(), 'blog_test_front\n')
})

test.serial(
  'a burst just before a container ends is recorded, and a larger one is reported',
  async (t) => {
    await start()
    await must(t, 'docker network create -d midonet -o org.midonet.observe=true burst')
    // A connection that no server accepts gets no entry.
    const listen = `for (let port = 1001; port <= 1300; port++)
      require('net').createServer((socket) => socket.destroy()).listen(port, () => port === 1300 && console.log('up'))`
    const server = engine.spawn('ip', 'netns', 'exec', 'outside', process.execPath, '-e', listen)
    await once(server.stdout ?? server, 'data')
    const connect = (ports: number) =>
      must(
        t,
        `docker run --rm --name client --network burst --dns 169.254.0.53 busybox \
        sh -c 'for port in $(seq 1001 ${1000 + ports}); do nc 44.1.0.1 $port 2>&-; done; true'`,
      )
    await connect(200)
    const whole = await json<Suggestion>('policy', 'suggest', 'burst')
    const entries = (protocol: string, length: number) =>
      Array.from({ length }, (_, at) => `44.1.0.1:${1001 + at}${protocol}`)
    t.deepEqual([whole.isComplete, whole.services[0]?.egress], [true, entries('', 200)])

    // The interface disappears while its endpoint remains, as it can when Docker removes the namespace first.
    await engine.sleeper('sender', 'burst', '--dns', '169.254.0.53')
    await must(t, 'docker exec sender ping -c 1 44.1.0.1')
    const burst = `const socket = require('dgram').createSocket('udp4')
      for (let port = 1001; port <= 1200; port++)
        socket.send('', port, '44.1.0.1', () => port === 1200 && socket.close())`
    const enter = ['-t', await engine.pidOf('sender'), '-n', 'sh', '-ec']
    const script = '"$0" -e "$1"; ip link delete eth0'
    t.like(await engine.run('nsenter', ...enter, script, process.execPath, burst), { code: 0 })
    await must(t, 'sleep 1; docker rm -f sender')
    const { isComplete, services } = await json<Suggestion>('policy', 'suggest', 'burst')
    const sent = services[1]?.egress.filter((entry) => entry.endsWith('/udp'))
    t.deepEqual([isComplete, sent], [true, entries('/udp', 200)])

    await connect(2_000)
    const { stdout, stderr } = await engine.midonet('policy', 'suggest', 'burst')
    t.regex(stdout, /WARNING.*# Some entries are missing/s)
    t.regex(stderr, /the suggestion may be incomplete/)
  },
)

test.serial('a container with its own DNS server first gets the list to write', async (t) => {
  await start()
  await must(t, 'docker network create -d midonet -o org.midonet.observe=true order')
  const { stdout } = await run(
    'docker run --rm --name mail --network order --dns 192.0.2.2 --dns 169.254.0.53 busybox true',
  )
  t.regex(
    stdout,
    /container mail has its servers in the wrong order; write "dns: \[169.254.0.53, 192.0.2.2\]"/,
  )
})
