"""The helpers that `test_plots` shares with other tests."""

PLOT = "document.querySelector('#plots .plot')"


def drag_across_plot(driver):
    from selenium.webdriver import ActionChains

    area = driver.find_element("css selector", "#plots .nsewdrag")
    ActionChains(driver).click_and_hold(area).move_by_offset(30, 0).move_by_offset(30, 0).release().perform()
