/** The commands that lock down a Compose application. Their code is loaded only when one of them runs. */
import { type Command, Option } from 'commander'
import { withAgent } from '../agent-command.ts'
import { CommandError } from '../error.ts'
import type { Session } from './deploy.ts'
import type { ConsentOptions } from './dialog.ts'
import type { ProjectOptions } from './project.ts'

interface Options extends ProjectOptions, ConsentOptions {
  readonly unfiltered?: readonly string[]
  readonly remove?: boolean
  readonly ingress?: boolean
}

const collect = (value: string, earlier: readonly string[] = []) => [...earlier, value]

/** Adds the commands to `program`. */
export function addComposeCommands(program: Command): void {
  const unfiltered = () =>
    new Option(
      '--unfiltered <network>',
      'Leave this network on its driver, without a policy',
    ).argParser(collect)

  withProject(program.command('observe').addOption(unfiltered()))
    .description('Move a Compose application to MidoNet, and record its traffic')
    .action(async (options: Options) => {
      const { observe } = await import('./lock-down.js')
      await inSession(options, (session) => observe(session, options.unfiltered ?? []))
    })

  withProject(
    program
      .command('enforce')
      .option('--remove', 'Take out all that observe, enforce and allow have added')
      .addOption(unfiltered().conflicts('remove')),
  )
    .description('Allow only the traffic that an application was seen to need')
    .action(async (options: Options) => {
      const { enforce, remove } = await import('./lock-down.js')
      await inSession(options, (session) =>
        options.remove ? remove(session) : enforce(session, options.unfiltered ?? []),
      )
    })

  withProject(
    program
      .command('allow')
      .option('--ingress', 'The entries are clients of the service, not its servers'),
  )
    .description("Allow an application's denied traffic, without a restart")
    .argument('[service]', 'Without it, choose from the denials')
    .argument('[entries...]', 'What the service may reach, such as db:5432 or api.example.com:443')
    .action(async (service: string | undefined, entries: readonly string[], options: Options) => {
      if (entries.length === 0 && (service !== undefined || options.yes || options.ingress))
        throw new CommandError(
          'specify a service and an entry, as in: midonet allow web api.example.com:443',
        )
      const { allow, allowDenied } = await import('./allow.js')
      const direction = options.ingress ? 'ingress' : 'egress'
      await inSession(options, (session) =>
        service === undefined
          ? allowDenied(session)
          : allow(
              session,
              entries.map((entry) => ({ service, direction, entry })),
            ),
      )
    })
}

function withProject(command: Command): Command {
  return command
    .option('-y, --yes', 'Do not ask')
    .option('--dry-run', 'Show the changed lines, and change nothing')
    .option(
      '-f, --file <file>',
      "Use this Compose file (default: those of the project's containers)",
      collect,
    )
    .option('-p, --project-name <name>', 'Use this project or stack (default: that of this folder)')
    .option('--env-file <file>', "Read Compose's variables from this file", collect)
}

async function inSession(
  options: Options,
  work: (session: Session) => Promise<void>,
): Promise<void> {
  const { openProject } = await import('./project.js')
  await withAgent({}, async (client) => {
    const [project] = await Promise.all([openProject(options), client.checkAgent()])
    await work({ client, project, options })
  })
}
