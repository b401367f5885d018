/** A tab of the console, with the actions of a user. `PICTURES` names a directory for its screenshots. */
import type { ExecutionContext } from 'ava'
import type { Page } from 'playwright-core'
import { eventually } from '../../wait.ts'

export class Tab {
  readonly page: Page

  constructor(page: Page) {
    this.page = page
  }

  go(name: string): Promise<void> {
    return this.page.getByRole('navigation').getByRole('link', { name }).click()
  }

  press(name: string): Promise<void> {
    return this.page.getByRole('button', { name, exact: true }).click()
  }

  shows(t: ExecutionContext, pattern: RegExp, where = 'main'): Promise<string> {
    return eventually(t, () => this.page.locator(where).innerText(), pattern, 60_000)
  }

  async submit(name: string, fields: Readonly<Record<string, string>>): Promise<void> {
    const form = this.page.locator(`form[aria-label="${name}"]`)
    await form.waitFor({ state: 'attached' })
    if (!(await form.isVisible())) await form.locator('xpath=../summary').click()
    for (const [label, text] of Object.entries(fields))
      await form.getByLabel(label, { exact: true }).fill(text)
    await form.getByRole('button').click()
  }

  /** Applies the change in the dialog, which must succeed. */
  async apply(): Promise<void> {
    await this.press('Apply')
    await this.press('Dismiss')
  }

  /** Presses a button until its preview matches, because the record of traffic lags. */
  previews(t: ExecutionContext, button: string, pattern: RegExp): Promise<string> {
    const preview = async () => {
      if (await this.page.locator('dialog').isVisible()) await this.press('Cancel')
      await this.press(button)
      await this.page.getByRole('status').waitFor()
      return await this.page.locator('dialog').innerText()
    }
    return eventually(t, preview, pattern, 60_000)
  }

  /** Takes a screenshot at the widths of a desktop and of a phone. */
  async picture(name: string): Promise<void> {
    const before = this.page.viewportSize()
    if (!process.env.PICTURES || before === null) return
    for (const width of [1440, 390]) {
      await this.page.setViewportSize({ width, height: 900 })
      await this.page.screenshot({ path: `${process.env.PICTURES}/${name}-${width}.png` })
    }
    await this.page.setViewportSize(before)
  }
}
