/** The manual page midonet(1). The commands and their options come from the command's own definition. */
import { describeCommands, type Term } from '../cli/midonet/help.ts'

const description = [
  'MidoNet is a network driver for Docker. It limits what each container can reach, by container and DNS name, ' +
    'and joins the networks of several hosts. An agent on each host programs the kernel; this command runs that ' +
    'agent and asks it questions. Most commands need root.',
  'Where a command takes a name, that is a container, a network, a Compose or Swarm service, or a project, in this ' +
    'order. On a terminal, tables are shortened to its width and colored. In a pipe they are complete.',
]

const examples: readonly Term[] = [
  ['docker network create --driver midonet shop', 'Create a network.'],
  ['midonet flows --denied shop', 'List what its policies have denied.'],
  ['midonet trace web db:5432', 'Check one connection without sending a packet.'],
  ['midonet run --allow example.com:443 -- IMAGE', 'Run a job that can reach one server.'],
]

const sections: Readonly<Record<string, readonly Term[]>> = {
  'EXIT STATUS': [
    ['0', 'Success. For midonet status, that includes a report of problems.'],
    ['1', 'A failure or a usage error, or a problem that midonet doctor has found.'],
    ['2, 3, 125', 'See the help of cli, trace, policy report and run.'],
  ],
  ENVIRONMENT: [
    ['NO_COLOR', 'Turns off colors unless it is empty.'],
    ['MIDONET_*', 'The settings of the agent, which midonet agent --help lists.'],
  ],
  FILES: [
    ['/etc/midonet/midonet.json', 'The settings.'],
    ['/run/midonet/agent.sock', "The agent's API."],
    ['/var/lib/midonet', "The topology, the histories and the cluster's state."],
    ['/usr/share/doc/midonet/docs', 'The manual.'],
  ],
  EXAMPLES: examples,
}

/** Returns the page in man(7) markup. */
export function manualPage(
  program: Parameters<typeof describeCommands>[0],
  version: string,
): string {
  const { commands, shared } = describeCommands(program)
  const entries = commands.flatMap(({ group, usage, description, terms }, at) => [
    ...(group === commands[at - 1]?.group ? [] : [`.SS ${group}`]),
    ...list([[`midonet ${usage}`, `${description}.`]]),
    ...(terms.length === 0 ? [] : ['.RS', ...list(terms), '.RE']),
  ])
  return [
    `.TH MIDONET 1 "" "midonet ${version}"`,
    ...['.nh', '.ad l', '.SH NAME', 'midonet \\- see and control what containers can reach'],
    ...['.SH SYNOPSIS', '.B midonet', '.I command', '[options] [arguments]'],
    '.SH DESCRIPTION',
    ...description.flatMap((paragraph) => ['.PP', literal(paragraph)]),
    ...['.SH COMMANDS', ...entries],
    ...[
      '.SH COMMON OPTIONS',
      'The help of a command shows which of these it takes.',
      ...list(shared),
    ],
    ...Object.entries(sections).flatMap(([title, terms]) => [`.SH ${title}`, ...list(terms)]),
    ...['.SH SEE ALSO', '.BR docker (1)', ''],
  ].join('\n')
}

function list(terms: readonly Term[]): readonly string[] {
  return terms.flatMap(([term, text]) => ['.TP', `\\fB${literal(term)}\\fR`, literal(text)])
}

function literal(text: string): string {
  return text
    .replaceAll('\\', '\\e')
    .replaceAll('-', '\\-')
    .replaceAll("'", '\\(aq')
    .replaceAll('…', '...')
    .replace(/^\./, '\\&.')
}
