#!/usr/bin/env node
/** The `midonet` executable. Subcommands are loaded on demand, so that each starts quickly. */

const [first, ...others] = process.argv.slice(2)
const [word, rest] = first === 'help' && others[0] === 'cli' ? ['cli', ['--help']] : [first, others]
const runAgent = () => import('./main.js')
// The agent would keep the code of the other commands in memory.
if (word === 'agent' && rest.length === 0) await runAgent()
else
  process.exitCode =
    word === 'cli'
      ? await (await import('./cli/shell/main.js')).runCli(rest)
      : await (await import('./cli/midonet/main.js')).runCommand(runAgent)
