/** `midonet run` with the managed plugin, whose agent has its own files and processes. */
import test from 'ava'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { eventually } from '../../wait.ts'
import { SandboxWorld } from './world.ts'

test.serial(
  'the managed plugin runs a job, and removes one whose command was killed',
  async (t) => {
    const world = await SandboxWorld.start(builtPlugin())
    t.teardown(() => world.close())
    t.like(
      await world.sh(
        '/var/lib/midonet/midonet run --allow packages.example.com:80 -- --name first busybox wget -qO- http://packages.example.com/',
      ),
      {
        code: 0,
        stdout: 'outside\n',
        stderr: 'allowed  packages.example.com:80  1 connection (by lookup)\n',
      },
    )
    const refused = await world.sh(
      '/var/lib/midonet/midonet run -- -v /run/midonet:/m busybox true',
    )
    t.regex(refused.stderr, /exposes \/run\/midonet,/)
    // A user other than root cannot read the plugin's files, and runs the command of the npm package.
    const { pid } = await world.launch("-- busybox sh -c 'echo ready; sleep 600'")
    await world.must(`kill -KILL ${pid}`)
    await eventually(t, () => world.leftovers(), [])
  },
)
