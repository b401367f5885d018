/** The commands of the guide to sandboxing. Its image is a stand-in, whose `npm` downloads over TLS and tries to report. */
import { once } from 'node:events'
import test from 'ava'
import { examplesOf, outputPattern, readProjectFile } from '../../lab/manual.ts'
import { SandboxWorld } from './world.ts'

const page = 'docs/how-to/sandbox-untrusted-code.md'
const npm = `#!/bin/sh
wget -qO- http://telemetry.example.net/ >/dev/null 2>&1
printf "GET / HTTP/1.0\\r\\n\\r\\n" | openssl s_client -quiet -connect packages.example.com:443 2>/dev/null | grep added`

let world: SandboxWorld
test.after.always(() => world?.close())

test.serial('the guide to sandboxing', async (t) => {
  world = await SandboxWorld.start()
  await world.must(`openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=mock -keyout key -out cert
    printf %s '${npm}' >npm; chmod 755 npm; printf '#!/bin/sh\\nexec "$@"\\n' >/run/bin/sudo; chmod 755 /run/bin/sudo
    docker create --name base busybox true; docker cp npm base:/bin/npm
    tar -chf - /usr/bin/openssl $(ldd /usr/bin/openssl | grep -o '/[^ ]*') | docker cp - base:/
    docker commit base node:22; docker rm base`)
  const script = `const [key, cert] = ['key', 'cert'].map((name) => require('fs').readFileSync('/run/work/' + name))
    require('https').createServer({ key, cert }, (_, reply) => reply.end('added\\n')).listen(443, () => console.log('up'))`
  const server = world.engine.spawn(
    'ip',
    'netns',
    'exec',
    'outside',
    process.execPath,
    '-e',
    script,
  )
  await once(server.stdout ?? server, 'data')
  const examples = examplesOf(page).filter(({ commands }) => !commands.includes('policy report'))
  for (const { commands, output } of examples) {
    const printed = await world.must(`exec 2>&1\n${commands}`)
    if (output !== undefined) t.regex(printed, outputPattern(output))
  }

  const [, steps = ''] = /^ +run: \|\n(.*?)^ +- /ms.exec(readProjectFile(page)) ?? []
  await world.must('mkdir ci; echo packages.example.com:443/tls >ci/egress.list')
  const denied = await world.sh(`RUNNER_TEMP=/run\n${steps}`)
  t.is(denied.code, 1, denied.stderr)
  t.like(JSON.parse(await world.must('cat /run/network.json')), { hasDenials: true })

  const [, json = ''] = /^```json\n(.*?)^```/ms.exec(readProjectFile(page)) ?? []
  const { runArgs, image } = JSON.parse(json)
  t.is(await world.must(`docker run ${runArgs.join(' ')} ${image} npm ci`), 'added')
  const report = examplesOf(page).find(({ commands }) => commands.includes('policy report'))
  t.regex((await world.sh(report?.commands ?? '')).stdout, /allowed +packages.example.com:443 /)
})
