/** The first tutorial, typed into a terminal with 80 columns. */
import type { ExecutionContext } from 'ava'
import { eventually } from '../../wait.ts'
import { commandsOf, examplesOf, outputPattern } from './manual.ts'

const page = 'docs/tutorial/lock-down.md'

/** Runs every step. `sh` runs a script on the host, and returns its output. */
export async function followTutorial(
  t: ExecutionContext,
  sh: (script: string) => Promise<string>,
): Promise<void> {
  // Each step has a shell of its own, so the one that prepares the shell is repeated.
  const [installation, prelude] = commandsOf(page, 'Prepare the host')
  for (const { commands, output } of examplesOf(page)) {
    const script = `stty cols 80\n${commands === installation ? '' : prelude}${commands}`
    const run = async () => {
      const text = await sh(`echo ${Buffer.from(script).toString('base64')} | base64 -d >/run/step
        NO_COLOR=1 script -qec 'bash -e /run/step' /dev/null || echo the step has failed`)
      return text.replaceAll('\r', '')
    }
    const printed = await (output === undefined ? run() : eventually(t, run, outputPattern(output)))
    console.log(`$ ${commands}${printed.slice(-1_500)}`.replace(/^/gm, '# '))
    t.notRegex(printed, /the step has failed/, commands)
    if (/^midonet (flows|policy show|console)/.test(commands)) t.notRegex(printed, /.{81}/)
  }
}
