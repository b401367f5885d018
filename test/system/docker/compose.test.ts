import test from 'ava'
import { downloaded } from '../../downloads/catalog.ts'
import { Engine, hostAddress, image } from '../../lab/engine.ts'
import { eventually } from '../../lab/hosts.ts'

const checkout = new URL('../../../../', import.meta.url).pathname

/** The program of each, and what joins the parts of its containers' names. */
const composes = {
  1: {
    joint: '_',
    find() {
      return '/usr/bin/docker-compose'
    },
  },
  2: {
    joint: '-',
    find: () => `${downloaded('docker-sid')}/usr/libexec/docker/cli-plugins/docker-compose`,
  },
}

for (const [version, { joint, find }] of Object.entries(composes))
  test.serial(
    `the example with Compose ${version}: two networks, groups, a published service`,
    async (t) => {
      const program = find()
      const named = (service: string) => ['shop', service, 1].join(joint)
      t.timeout(10 * 60_000)
      const engine = await Engine.start()
      try {
        const chains = [
          ...['chain create name web', 'ip-address-group create name web'],
          'chain web add rule proto tcp dst-port 80 type accept',
          'chain create name db',
          'chain db add rule ip-address-group-src web proto tcp dst-port 5432 type accept',
        ]
        const made = await engine.midonet('cli', ...chains.flatMap((chain) => ['-e', chain]))
        t.is(made.code, 0, made.stderr)
        const serve = (port: number) => `httpd -f -p ${port} -h /www`
        const variables = [
          ...[`WEB_IMAGE=${image}`, `DB_IMAGE=${image}`],
          ...[`WEB_COMMAND=${serve(80)}`, `DB_COMMAND=${serve(5432)}`],
        ]
        const compose = async (...args: string[]) => {
          const file = ['-f', `${checkout}examples/compose.yaml`, '-p', 'shop']
          const { code, stderr } = await engine.run('env', ...variables, program, ...file, ...args)
          t.is(code, 0, stderr)
        }
        await compose('up', '-d')
        const ask = (from: string, address: string) =>
          engine.docker('exec', from, 'timeout', '3', 'wget', '-qO-', `http://${address}`)
        const outside = ['ip', 'netns', 'exec', 'outside']
        const isServed = async () => {
          const answer = await engine.fetch(hostAddress, 8080, ...outside)
          if (answer.stdout === '') t.log(answer)
          return answer.stdout !== ''
        }
        // A port is published a moment after its container's start.
        t.true(
          await eventually(isServed, 15_000),
          (await engine.midonet('flows', '--dropped')).stdout,
        )
        t.regex((await ask(named('web'), '10.42.0.10:5432')).stderr, /404/, 'web reaches db')
        const web = await engine.address(named('web'), 'shop-front')
        t.regex((await ask(named('db'), web)).stderr, /404/, 'db reaches the port that is open')
        t.false(await engine.reaches(named('web'), '10.42.0.10'), 'no more than its rule says')
        await engine.sleeper('other', 'shop-front')
        t.notRegex((await ask('other', '10.42.0.10:5432')).stderr, /404/, 'who is not in web')
        await engine.mustDocker('rm', '-f', 'other')
        await compose('down')
        t.deepEqual(await engine.objects('endpoint'), [])
        t.deepEqual(await engine.objects('network'), [])
      } finally {
        await engine.close()
      }
    },
  )
