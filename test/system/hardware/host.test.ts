import test from 'ava'
import { Engine, hostAddress, image } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

let engine: Engine
const download = (from: string) =>
  engine.exec(from, 'timeout', '20', 'wget', '-qO/dev/null', 'http://web/bin/busybox')

test.before(async () => {
  engine = await Engine.start()
  await engine.mustDocker('network', 'create', '-d', 'midonet', 'app')
  const network = 'name=app,driver-opt=org.midonet.ingress=client:80 192.0.2.0/24:80'
  await engine.mustDocker(
    'run',
    '-d',
    '--name',
    'web',
    '--network',
    network,
    '-p',
    '8080:80',
    image,
    'httpd',
    '-f',
    '-h',
    '/',
  )
  for (const name of ['client', 'other']) await engine.sleeper(name, 'app')
})

test.after.always(() => engine?.close())

test.serial('a policy and a published port work', async (t) => {
  await engine.run('mount', '-t', 'securityfs', 'none', '/sys/kernel/security')
  t.regex((await engine.run('cat', '/sys/kernel/security/lockdown')).stdout, /\[confidentiality\]/)
  t.like(await download('client'), { code: 0 })
  t.true(await engine.isBlocked('other', await engine.address('web', 'app')))
  t.like(await engine.fetchWithin(30, hostAddress, 8080, 'ip', 'netns', 'exec', 'outside'), {
    code: 0,
  })
  t.deepEqual((await engine.status()).problems, [])
})

test.serial('docker stats counts the received bytes', async (t) => {
  const received = async () => {
    const path = '/containers/client/stats?stream=false'
    return (await engine.askDocker<{ networks: { eth0: { rx_bytes: number } } }>(path)).networks
      .eth0.rx_bytes
  }
  const before = await received()
  t.like(await download('client'), { code: 0 })
  const bytes = (await received()) - before
  t.true(bytes > 1e6, `${bytes} bytes`)
})

test.serial("a foreign tc filter before the datapath's is reported while it exists", async (t) => {
  const { stdout } = await engine.exec('other', 'cat', '/sys/class/net/eth0/iflink')
  const links: { ifindex: number; ifname: string }[] = JSON.parse(
    (await engine.run('ip', '-j', 'link')).stdout,
  )
  const name = links.find(({ ifindex }) => ifindex === Number(stdout))?.ifname
  const tc = async (verb: string, rest = '') =>
    t.like(await engine.run('sh', '-c', `tc filter ${verb} dev ${name} ingress prio 1 ${rest}`), {
      code: 0,
    })
  const problems = async () => (await engine.status()).problems.join()
  await tc('add', 'protocol all u32 match u32 0 0 action pass')
  await eventually(t, problems, /gets the packets of other first/)
  await tc('del')
  await eventually(t, problems, '')
})
