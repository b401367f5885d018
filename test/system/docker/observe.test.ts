/** `midonet events` and `midonet capture` with real containers. */
import { midonetCommand } from '../../lab/bundle.ts'
import { captureDuring } from '../../lab/docker/capture.ts'
import {
  cli,
  engine,
  fetchFrom,
  network,
  shell,
  webServer,
  withSetup,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress, outsideAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const scenario = withSetup(async () => {})

scenario(
  'events name what changed, can be followed, and survive a restart of the agent',
  async (t) => {
    const since = new Date().toISOString()
    const events = (words: string) => shell(`${midonetCommand} events --since ${since} ${words}`)
    const following = engine.spawn(
      'sh',
      '-c',
      `${midonetCommand} events -f --json --since ${since}`,
    )
    let followed = ''
    following.stdout?.on('data', (text) => {
      followed += text
    })
    await network('shop', '--subnet', '10.3.0.0/24')
    await webServer('till', 'shop', '-p', '8080:80')
    await cli('chain create name audit', 'chain audit add rule proto tcp dst-port 22 type drop')
    await engine.mustDocker('rm', '-f', 'till')
    await engine.mustDocker('network', 'rm', 'shop')
    const expected = [
      'network create shop',
      'container connect till',
      'container publish till',
      'chain create audit',
      'rule create audit',
      'container unpublish till',
      'container disconnect till',
      'network delete shop',
    ]
    const headsOfJson = () =>
      followed
        .split('\n')
        .slice(0, -1)
        .map((line) => JSON.parse(line))
        .map(({ type, action, name }) => `${type} ${action} ${name}`)
    await eventually(t, headsOfJson, expected)
    await engine.stopAgent('KILL')
    await engine.startAgent()
    const lines = (await events('')).split('\n').map((line) => line.slice(25).replace(/ \(.*/, ''))
    t.deepEqual(lines.slice(0, expected.length), expected)
    t.regex(lines.slice(expected.length).join(), /agent start/)
    t.regex(
      await events('audit --type rule'),
      /^\S+ rule create audit \(protocol=6, dstPorts=22, action=drop, id=\S+\)$/,
    )
    await eventually(t, () => following.exitCode, 1)
  },
)

scenario('a capture has both directions, and ends with its count or its container', async (t) => {
  await network('front', '--subnet', '10.3.0.0/24')
  await network('back', '--subnet', '10.4.0.0/24')
  await Promise.all([
    webServer('web', 'front', '--ip', '10.3.0.10', '-p', '8080:80'),
    engine.sleeper('peer', 'front', '--ip', '10.3.0.11'),
  ])
  await engine.mustDocker('network', 'connect', 'back', 'peer')
  t.regex((await engine.midonet('capture', 'peer')).stderr, /with --network: back, front/)
  const onTerminal = await engine.run(
    'script',
    '-qec',
    `${midonetCommand} capture web`,
    '/dev/null',
  )
  t.like(onTerminal, { code: 1 })
  t.regex(onTerminal.stdout, /the output is binary; pipe it/)

  const ping = () => engine.exec('peer', 'ping', '-c', '3', '-i', '0.05', '10.3.0.10')
  const counted = await captureDuring(
    engine,
    { words: 'peer --network front -c 3', filter: '' },
    ping,
  )
  t.like(counted, {
    code: 0,
    messages: 'capturing the packets of peer on network front\n3 packets captured\n',
  })
  t.is(counted.packets.trim().split('\n').length, 3)

  const { packets, messages, code } = await captureDuring(
    engine,
    { words: 'web', filter: 'icmp or tcp' },
    async () => {
      await ping()
      t.is(await fetchFrom('outside', hostAddress, 8080), 'web')
      await engine.mustDocker('stop', '-t', '0', 'web')
    },
  )
  t.is(code, 0)
  t.regex(messages, /the container has stopped/)
  t.is(packets.match(/10.3.0.11 > 10.3.0.10: ICMP echo request/g)?.length, 3)
  t.is(packets.match(/10.3.0.10 > 10.3.0.11: ICMP echo reply/g)?.length, 3)
  t.regex(packets, new RegExp(`${outsideAddress}.\\d+ > 10.3.0.10.80: .* GET / HTTP`))
  t.regex(packets, new RegExp(`10.3.0.10.80 > ${outsideAddress}.\\d+: .* 200 OK`))
})
