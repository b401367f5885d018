/** `examples/security-groups.yaml` with Debian 12's Compose 1, and in the long run with Compose 2. */
import { join } from 'node:path'
import { project } from '../../../packaging/project.ts'
import { isFullSize } from '../../effort.ts'
import { composePrograms } from '../../lab/docker/compose.ts'
import {
  cli,
  engine,
  fetchFrom,
  listening,
  tryFrom,
  withSetup,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress, image } from '../../lab/engine.ts'

const scenario = withSetup(async () => {
  await cli(
    ...['chain create name web', 'ip-address-group create name web'],
    'chain web add rule proto tcp dst-port 80 type accept',
    'chain create name db',
    'chain db add rule ip-address-group-src web proto tcp dst-port 5432 type accept',
  )
})

/** `separator` joins the parts of a container's name. */
function testExample(version: number, separator: string, findProgram: () => string): void {
  scenario(
    `the example with Compose ${version}: two networks, groups, a published service`,
    async (t) => {
      const named = (service: string) => ['shop', service, 1].join(separator)
      // The image has no index page; the server returns its error page for every request.
      const served = '</BODY></HTML>'
      const serve = (port: number) => `httpd -f -p ${port} -h /www`
      const variables = [
        ...[`WEB_IMAGE=${image}`, `DB_IMAGE=${image}`],
        ...[`WEB_COMMAND=${serve(80)}`, `DB_COMMAND=${serve(5432)}`],
      ]
      const compose = async (...args: string[]) => {
        const file = ['-f', join(project, 'examples/security-groups.yaml'), '-p', 'shop']
        const { code, stderr } = await engine.run(
          'env',
          ...variables,
          findProgram(),
          ...file,
          ...args,
        )
        t.is(code, 0, stderr)
      }
      await compose('up', '-d')
      await listening(named('web'), 80)
      await listening(named('db'), 5432)
      const { endpoints } = await engine.status()
      t.deepEqual(endpoints.flatMap(({ groups }) => groups).toSorted(), ['db', 'web'])
      t.is(await fetchFrom('outside', hostAddress, 8080), served)
      t.is(await fetchFrom(named('web'), '10.42.0.10', 5432), served, 'web reaches db')
      const web = await engine.address(named('web'), 'shop-front')
      t.is(await fetchFrom(named('db'), web), served, 'db reaches the open port')
      t.true(await engine.isBlocked(named('web'), '10.42.0.10'), 'the rule allows only one port')
      await engine.sleeper('other', 'shop-front')
      t.is(await tryFrom('other', '10.42.0.10', 5432), 'timeout', 'only the group web reaches db')
      await engine.mustDocker('rm', '-f', 'other')
      await compose('down', '--timeout', '0')
      t.deepEqual(await engine.objects('endpoint'), [])
      t.deepEqual(await engine.objects('network'), [])
    },
  )
}

testExample(1, '_', composePrograms['1.29'])
if (isFullSize) testExample(2, '-', composePrograms[2])
