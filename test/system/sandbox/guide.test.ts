/**
 * The commands of the guide to sandboxing, for a user who is not root. Its image is a stand-in, whose `npm` downloads
 * over TLS, tries to report, uses the database and serves a page.
 */

import test from 'ava'
import { quote } from 'shlex'
import { examplesOf, outputPattern, readProjectFile } from '../../lab/install/manual.ts'
import { eventually } from '../../wait.ts'
import { asUser, getTls, SandboxWorld } from './world.ts'

const page = 'docs/how-to/sandbox-untrusted-code.md'
const npm = `#!/bin/sh
wget -qO- http://telemetry.example.net/ >/dev/null 2>&1
case $1 in
  test) redis-cli -u "$REDIS_URL" ping | grep PONG ;;
  run) httpd -p 3000 -h /etc ;;
  *) ${getTls('packages.example.com')} | grep outside ;;
esac`

let world: SandboxWorld
test.after.always(() => world?.close())

test.serial('the guide to sandboxing', async (t) => {
  world = await SandboxWorld.start()
  await world.addRedis()
  await world.addImage('tools', '/usr/bin/openssl /usr/bin/redis-cli')
  await world.must(`printf %s '${npm}' >npm; chmod 755 npm
    docker create --name base tools true; docker cp npm base:/bin/npm
    docker commit base node:22; docker rm base`)
  const run = (commands: string) => world.sh(`${asUser} sh -ec ${quote(commands)} 2>&1`)
  let terminal: ReturnType<typeof run> | undefined
  const examples = examplesOf(page).filter(({ commands }) => !commands.includes('policy report'))
  for (const { commands, output } of examples) {
    if (commands.includes(' -it ')) {
      const keys =
        'echo npm run dev; for n in $(seq 900); do [ -e done ] && break; sleep 0.1; done; echo exit; sleep 2'
      terminal = run(`{ ${keys}; } | SHELL=/bin/sh script -qec ${quote(commands)} /dev/null`)
      await eventually(t, async () => (await run('busybox wget -qO- 127.0.0.1:3000/hosts')).code, 0)
      continue
    }
    const { code, stdout } = await run(commands)
    t.is(code, 0, `${commands}\n${stdout}`)
    if (output !== undefined) t.regex(stdout.trim(), outputPattern(output))
  }
  await eventually(
    t,
    async () => (await run('midonet policy report agent')).stdout,
    /denied +telemetry/,
  )
  await world.must('touch done')
  t.like(await terminal, { code: 0 })

  const [, steps = ''] = /^ +run: \|\n(.*?)^ +- /ms.exec(readProjectFile(page)) ?? []
  const workflow = () => run(`RUNNER_TEMP=/run/home\n${steps}`)
  t.like(await workflow(), { code: 0 })
  t.like(JSON.parse(await world.must('cat /run/home/network.json')), { hasDenials: true })
  await world.must('sed -i /telemetry/d egress.list')
  t.like(await workflow(), { code: 1 })

  const [, json = ''] = /^```json\n(.*?)^```/ms.exec(readProjectFile(page)) ?? []
  const { runArgs, image } = JSON.parse(json)
  t.is(await world.must(`docker run ${runArgs.join(' ')} ${image} npm ci`), 'outside')
  const report = examplesOf(page).find(({ commands }) => commands.includes('policy report'))
  t.regex((await world.sh(report?.commands ?? '')).stdout, /allowed +packages.example.com:443 /)
})
