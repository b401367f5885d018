/** The result of a job, read from ava's TAP output. */

export interface Outcome {
  /** The titles of the tests that passed. */
  readonly passed: readonly string[]
  /** One report for each failure. */
  readonly failures: readonly string[]
}

export function merge(outcomes: readonly Outcome[]): Outcome {
  return {
    passed: outcomes.flatMap(({ passed }) => passed),
    failures: outcomes.flatMap(({ failures }) => failures),
  }
}

/**
 * Anything but a complete run of passing tests is a failure: a skipped test, a run without tests, a
 * missing summary, an exit status without a failed test, and a pattern that selected nothing.
 */
export function readTap(
  output: string,
  status: number | null,
  patterns: readonly string[] = [],
): Outcome {
  const passed: string[] = []
  const failed: string[][] = []
  let report: string[] | undefined
  const lines = output.split('\n')
  for (const line of lines) {
    const [, not, title] = /^(not )?ok \d+ - (.*)$/.exec(line) ?? []
    if (title === undefined) report?.push(line)
    else if (not === undefined && !/# (SKIP|TODO)$/.test(title)) {
      passed.push(title)
      report = undefined
    } else {
      report = [not === undefined ? `a test must not be skipped: ${title}` : line]
      failed.push(report)
    }
  }
  if (failed.length > 0) return { passed, failures: failed.map((lines) => excerpt(lines)) }
  const isComplete = passed.length > 0 && lines.includes(`1..${passed.length}`)
  if (status !== 0 || !isComplete) {
    const reason = `the job ended with status ${status} after ${passed.length} tests`
    return { passed, failures: [excerpt([reason, ...lines])] }
  }
  const unused = patterns.filter(
    (pattern) => !pattern.startsWith('!') && !passed.some(matcherOf(pattern)),
  )
  return { passed, failures: unused.map((pattern) => `no test matches "${pattern}"`) }
}

/** In a job of several files, ava puts the file's name before each title. */
export function withoutFile(title: string): string {
  return title.replace(/^(\S+ › )+/, '')
}

function matcherOf(pattern: string): (title: string) => boolean {
  const parts = pattern.split('*').map((part) => part.replaceAll(/[^\w\s]/g, '\\$&'))
  const expression = new RegExp(`^${parts.join('.*')}$`, 'i')
  return (title) => expression.test(withoutFile(title))
}

/** The beginning and the end of a long report. */
function excerpt(lines: readonly string[]): string {
  const shown = lines.length <= 120 ? lines : [...lines.slice(0, 60), '[…]', ...lines.slice(-60)]
  return shown.join('\n').trimEnd()
}
