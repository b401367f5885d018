/** The commands of the Nomad guide, with a real Nomad that is both server and client. */
import test, { type ExecutionContext } from 'ava'
import { downloaded } from '../../downloads/catalog.ts'
import { fixture } from '../../fixture.ts'
import { Engine, hostAddress, image } from '../../lab/engine.ts'
import { commandsOf } from '../../lab/install/manual.ts'
import { eventually, waitFor } from '../../wait.ts'

const page = 'docs/how-to/nomad.md'
/** Nomad pulls an image with the tag `latest` even if it is present. */
const [server, pause] = ['web:1', 'pause:1']

/** Nomad must contact nothing: no update service, metrics sink, Consul, Vault or cloud metadata service. */
const configuration = `
data_dir = "/run/nomad"
bind_addr = "127.0.0.1"
log_level = "debug"
disable_update_check = true
disable_anonymous_signature = true
advertise {
  http = "127.0.0.1"
  rpc = "127.0.0.1"
  serf = "127.0.0.1"
}
telemetry {
  publish_allocation_metrics = false
  publish_node_metrics = false
}
consul {
  auto_advertise = false
  server_auto_join = false
  client_auto_join = false
}
vault { enabled = false }
server {
  enabled = true
  bootstrap_expect = 1
}
client {
  enabled = true
  servers = ["127.0.0.1"]
  network_interface = "eth0"
  cpu_total_compute = 2000
  options = {
    "driver.allowlist" = "docker"
    "fingerprint.allowlist" = "arch,cgroup,cni,cpu,host,memory,network,nomad,plugins_cni,signal,storage"
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
  }
}
plugin "docker" {
  config {
    infra_image = "${pause}"
    gc { image = false }
  }
}
`

const prepare = String.raw`
mkdir -p /run/bin /var/lib/cni
wrap() { printf '#!/bin/sh\nexec %s "$@"\n' "$2" >/run/bin/$1; chmod 755 /run/bin/$1; }
wrap nomad "env CHECKPOINT_DISABLE=1 $1/bin/nomad"
cp "$2" /run/node
wrap midonet "/run/node $3/bundle/cli.js"
wrap midonet-cni "/run/node $3/bundle/cni.js"
printf %s "$4" >/run/nomad.hcl
mount -t tmpfs none /var/lib/cni
mkdir /run/opt /run/opt-work
mount -t overlay -o lowerdir=/opt,upperdir=/run/opt,workdir=/run/opt-work none /opt
docker run --name base --network none ${image} true
idle='trap exit TERM; sleep 1000000 & wait'
docker commit -c "CMD httpd -p 81; httpd; $idle" base ${server}
docker commit -c "CMD $idle" base ${pause}
docker rm base
mount --make-rshared /run
`

/** Nomad's control groups have fixed names. The mounts put them below the machine's group, which is removed. */
const agent = `for top in /sys/fs/cgroup/* /sys/fs/cgroup; do
  [ -L $top ] || [ ! -d $top$1 ] || mount --bind $top$1 $top
done
exec /run/bin/nomad agent -config /run/nomad.hcl >/run/nomad.log 2>&1`

let engine: Engine
test.after.always('the Nomad machine is taken down', () => engine?.close())

const run = (script: string) => engine.run('sh', '-ec', `PATH=/run/bin:$PATH\n${script}`)

async function sh(script: string): Promise<string> {
  const { code, stdout, stderr } = await run(script)
  if (code === 0) return stdout
  const log = await run("grep -E 'WARN|ERROR' /run/nomad.log | tail -n 20")
  throw new Error(`${script}\n${stdout}${stderr}${log.stdout}`)
}

const guide = (heading: string) => commandsOf(page, heading).join('').replace('IMAGE', server)

const nomad = fixture(async () => {
  engine = await Engine.start()
  const built = new URL('../../../', import.meta.url).pathname
  const words = [downloaded('conda-nomad'), process.execPath, built, configuration]
  const { code, stderr } = await engine.run('sh', '-ec', prepare, 'sh', ...words)
  if (code !== 0) throw new Error(stderr)
  await sh(guide('Nomad') + guide('Configure CNI'))
  engine.spawn(
    'unshare',
    '--mount',
    '--propagation',
    'slave',
    'sh',
    '-ec',
    agent,
    'sh',
    engine.cgroup,
  )
  const node = () => run('nomad node status -self || tail /run/nomad.log')
  await waitFor('Nomad', async () => (await node()).stdout, /= ready.*Status += docker/s, 60_000)
})

/** Returns the address and port in the output of `nomad service info`. */
function serviceIn(output: string): readonly [address: string, port: number] {
  const [, address = '', port] = /^\S+ +([\d.]+):(\d+) /m.exec(output) ?? []
  return [address, Number(port)]
}

const fromOutside = (port: number) =>
  engine.fetchWithin(1, hostAddress, port, 'ip', 'netns', 'exec', 'outside')

async function stop(t: ExecutionContext, job: string): Promise<void> {
  await sh(`nomad job stop -detach -purge ${job}`)
  await eventually(t, () => engine.objects('endpoint'), [])
}

test.serial('Nomad skips the fingerprinters that use the network', async (t) => {
  await nomad()
  const skipped = await sh('grep skipped_fingerprinters /run/nomad.log')
  for (const name of ['env_aws', 'env_gce', 'env_azure', 'env_digitalocean', 'consul', 'vault'])
    t.true(skipped.includes(name), `${name}: ${skipped}`)
})

test.serial('Nomad detects the version of the plugin', async (t) => {
  await nomad()
  const attributes = await sh('nomad node status -self -verbose')
  t.regex(attributes, /plugins\.cni\.version\.midonet-cni += v\d+\.\d+\.\d+/)
})

test.serial('a Docker task and a CNI allocation have ports and groups, and connect', async (t) => {
  await nomad()
  const before = await engine.leftovers()
  const [host, port] = serviceIn(await sh(guide('Use the Docker driver')))
  t.is(host, hostAddress)
  t.regex((await fromOutside(port)).stdout, /html/i)
  const [back, backPort] = serviceIn(await sh(guide('Use CNI mode')))
  t.deepEqual([back, backPort], ['10.6.0.2', 80])
  t.regex((await fromOutside(8080)).stdout, /html/i)
  const pathsTo = { front: back, back: '10.5.0.2' }
  for (const [job, address] of Object.entries(pathsTo)) {
    // `nomad alloc exec` can end before it has copied the output (hashicorp/nomad#27146).
    const [allocation] = JSON.parse(await sh(`nomad job allocs -json ${job}`))
    const get = (to: number) =>
      run(`docker exec web-${allocation.ID} timeout 2 wget -O- http://${address}:${to}/ 2>&1`)
    t.regex((await get(80)).stdout, /404 Not Found/, job)
    t.regex(
      (await get(81)).stdout,
      /^Connecting to \S+ \S+\s*(Terminated\s*)?$/,
      'port 81 is denied',
    )
  }
  t.deepEqual((await engine.status()).problems, [])
  await sh('nomad job stop -detach -purge front')
  await stop(t, 'back')
  await sh('docker network rm front')
  await eventually(t, () => engine.leftovers(), before)
  t.regex((await fromOutside(8080)).stderr, /refused/)
})

test.serial('a CNI allocation keeps its fixed address and port over restarts', async (t) => {
  await nomad()
  const fixed = 'mode = "cni/back"\ncni { args = { IP = "10.6.0.50" } }'
  const job = guide('Use CNI mode').replace('mode = "cni/back"', fixed)
  t.deepEqual(serviceIn(await sh(job)), ['10.6.0.50', 80])
  await engine.stopAgent('KILL')
  await engine.startAgent()
  await sh('nomad job restart -yes back')
  await eventually(t, async () => (await fromOutside(8080)).stdout, /html/i)
  await stop(t, 'back')
})
