/** Docker starts containers with a restart policy before it answers requests, so their labels come late. */
import test from 'ava'
import { cli, engine, network, startScript, webServer } from '../../lab/docker/shared-engine.ts'
import { hostAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

test.serial('a labelled container is never reached while Docker starts', async (t) => {
  await network('red', '--subnet', '10.1.0.0/24')
  await cli('chain create name closed')
  const always = ['--restart', 'always', '--stop-timeout', '0']
  const label = ['--label', 'org.midonet.security-groups=closed']
  await webServer('labelled', 'red', ...always, ...label, '-p', '8080:80')
  await webServer('plain', 'red', ...always, '-p', '8081:80')
  await engine.stopDocker()
  const answers = await startScript(
    t,
    'outside',
    `setInterval(() => {
      for (const port of [8080, 8081]) {
        const options = { host: '${hostAddress}', port, timeout: 500, agent: false }
        const request = require('http').get(options, (answer) => answer.resume() && console.log(port))
        request.on('timeout', () => request.destroy()).on('error', () => {})
      }
    }, 20)
    console.log('probing')`,
  )
  await engine.startDocker()
  await eventually(t, () => answers().includes('8081'), true)
  const isApplied = async () =>
    (await engine.objects('endpoint')).some((endpoint) => endpoint.groupsLabel)
  await eventually(t, isApplied, true)
  t.false(answers().includes('8080'))
})
